//! Measures how the core thread's longest step grows with the number of segments.
//!
//! Real nodes run on a simulated clock. The first starts from a snapshot of one vnode, whose segments
//! exist only in the metadata. A step is one event and the following flush, without the time that the thread
//! waited for a CPU. Tasks run on another thread, as in the server. Start-up is not measured.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use broker::{
    Action, Actions, BootstrapMode, CallId, Config, ConnectionId, Event, Node, PeerEvent, Permissions, Reply,
    Request, RequestId, RpcId, SeedUser, Session, Volume,
};
use consensus::host::sole_voter;
use metadata::cluster::Cluster;
use metadata::machine::Version;
use metadata::vnode::{self, Command, CreateTopic, RegisterSegment, SealSegment, Vnode};
use server::disk::{ChannelDisk, Options};
use storage::disk::Disk;
use storage::store::MemoryStore;
use types::{Instant, NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, VnodeId, WallTime};

use crate::cases::Scratch;

const BASELINE: u64 = 1000;
const WALL: WallTime = WallTime(1_700_000_000_000);
const PHASES: [&str; 5] =
    ["background scans", "commands and snapshots", "two nodes join", "topic deletion", "all"];

/// Prints a table of each phase's longest step, for one long topic and for topics of ten segments.
pub fn compare(dir: &Path, segments: u64, quick: bool, out: &mut impl Write) -> Result<()> {
    writeln!(out, "| topics | phase | {BASELINE} segments | {segments} segments | ratio |")?;
    writeln!(out, "|---|---|---:|---:|---:|")?;
    for (layout, per_topic) in [("one", u64::MAX), ("of 10 segments", 10)] {
        let (small, large) =
            (measure(dir, BASELINE, per_topic, quick)?, measure(dir, segments, per_topic, quick)?);
        for ((phase, small), large) in PHASES.iter().zip(small).zip(large) {
            let ratio = large.div_duration_f64(small);
            writeln!(out, "| {layout} | {phase} | {small:.1?} | {large:.1?} | {ratio:.1} |")?;
        }
    }
    Ok(())
}

fn measure(dir: &Path, segments: u64, per_topic: u64, quick: bool) -> Result<[Duration; 5]> {
    let scratch = Scratch::new(dir, "steps")?;
    let defaults = Config::new(NodeId(1), 1);
    let mut driver = Driver {
        dir: scratch.dir.clone(),
        snapshot_entries: if quick { 500 } else { defaults.snapshot_entries },
        processes: Vec::new(),
        events: VecDeque::new(),
        now: Instant(1),
        requests: 0,
        replies: 0,
        longest: Duration::ZERO,
        schedstat: File::open("/proc/thread-self/schedstat").ok(),
    };
    prepare(&scratch.dir.join("1"), segments, per_topic)?;
    driver.add_node()?;
    driver.run_for(Duration::from_secs(1))?;
    let scans = driver.run_for(2 * defaults.retention.interval)?;
    driver.processes[0].tasks = 0;
    let topic = Some("small".into());
    driver.call(&wire::Request::CreateTopic { topic: topic.clone(), keyspace_bits: 0 }, 1)?;
    // Each request is one entry. There are enough for a second snapshot at the widest spacing.
    for _ in 0..=5 * driver.snapshot_entries / 100 + 10 {
        driver.call(&wire::Request::SealTopic { topic: topic.clone() }, 100)?;
    }
    let snapshots = driver.run_for(Duration::ZERO)?;
    ensure!(driver.processes[0].tasks > 0, "no snapshot was taken");
    (0..2).try_for_each(|_| driver.add_node())?;
    let join = driver.run_for(Duration::from_secs(20))?;
    ensure!(driver.processes.iter().all(|process| process.tasks > 0), "a node received no snapshot");
    driver.call(&wire::Request::DeleteTopic { topic: Some("t0".into()) }, 1)?;
    let deletion = driver.run_for(Duration::from_secs(2))?;
    Ok([scans, snapshots, join, deletion, scans.max(snapshots).max(join).max(deletion)])
}

/// Writes the Raft directory of a one-node cluster with this many sealed segments.
fn prepare(dir: &Path, segments: u64, per_topic: u64) -> Result<()> {
    let (node, mut built) = (NodeId(1), Vnode::new(Version::BUILD));
    let mut apply = |command: Command| match built.apply(built.applied().next(), &command.encode()) {
        vnode::Reply::Refused(refusal) => bail!("{command:?}: {refusal:?}"),
        _ => Ok(()),
    };
    for (topic, seq) in (0..segments).map(|number| (number / per_topic, number % per_topic)) {
        let id = TopicId(topic.into());
        if seq == 0 {
            apply(Command::CreateTopic(CreateTopic {
                name: format!("t{topic}").into(),
                id,
                keyspace_bits: 16,
                key_hash: 1,
            }))?;
        }
        let segment = SegmentId { range: RangeId { topic: id, seq: RangeSeq(0) }, seq: SegmentSeq(seq) };
        let replicas = (1..=3).map(NodeId).collect();
        apply(Command::RegisterSegment(RegisterSegment {
            segment,
            start: Offset(seq),
            replicas,
            opened_at: WALL,
        }))?;
        apply(Command::SealSegment(SealSegment {
            segment,
            length: 1,
            byte_size: 100,
            sealed_at: WALL,
            activate_prepared: false,
            lost: 0,
        }))?;
    }
    let mut state = Vnode::empty_at(Version::BUILD, sole_voter::INDEX);
    let survivor = vnode::Survivor { node, former_peers: [None; 2], now: WALL };
    ensure!(built.topics().all(|(id, _)| state.recover_topic(&built, id, &Default::default(), survivor)));
    let cluster = Cluster::new(Version::BUILD).recovered(node, std::iter::empty(), sole_voter::INDEX);
    let states =
        [(broker::metadata::CLUSTER, cluster.encode_snapshot()), (VnodeId(0), state.encode_snapshot())];
    std::fs::create_dir_all(dir)?;
    for (name, content) in sole_voter::directory(node, states.into_iter(), 1) {
        std::fs::write(dir.join(name), content)?;
    }
    Ok(())
}

struct Driver {
    dir: PathBuf,
    snapshot_entries: u64,
    /// Node ids count from 1.
    processes: Vec<Process>,
    events: VecDeque<(NodeId, Event)>,
    now: Instant,
    requests: u64,
    replies: u64,
    longest: Duration,
    schedstat: Option<File>,
}

struct Process {
    node: Node,
    raft_disk: ChannelDisk,
    wake_at: Option<Instant>,
    /// Tasks run in the current phase.
    tasks: usize,
}

impl Driver {
    fn add_node(&mut self) -> Result<()> {
        let number = self.processes.len() as u128 + 1;
        let (id, mut config) = (NodeId(number), Config::new(NodeId(number), number));
        config.identity.name = format!("n{number}").into();
        config.identity.peer = format!("n{number}:4043").into();
        let permissions = Permissions { admin: true, produce: true, consume: true };
        config.seed_users = vec![SeedUser { name: "bench".into(), hash: "$none$".into(), permissions }];
        config.snapshot_entries = self.snapshot_entries;
        // Retention weighs every segment against this limit, and expires none.
        config.retention.topic_bytes_max = Some(1 << 50);
        if number > 1 {
            config.bootstrap = BootstrapMode::Join;
        }
        self.processes.push(Process {
            node: Node::with_store(config, Box::<MemoryStore>::default()),
            raft_disk: ChannelDisk::open(&self.dir.join(number.to_string()), &Options::default())?,
            wake_at: None,
            tasks: 0,
        });
        self.events.push_back((id, Event::Start));
        for other in (1..number).map(NodeId) {
            self.events
                .extend([(id, other), (other, id)].map(|(to, from)| (to, Event::Peer(from, PeerEvent::Up))));
        }
        Ok(())
    }

    /// Sends `count` copies of a request to the first node, and checks that they succeed.
    fn call(&mut self, request: &wire::Request, count: usize) -> Result<()> {
        for _ in 0..count {
            self.requests += 1;
            let id = RequestId { connection: ConnectionId(1), number: self.requests };
            let session = Session { user: "bench".into(), revision: 0, uses_role: false };
            self.events.push_back((
                NodeId(1),
                Event::Request { id, session, request: Request::Wire(request.clone()) },
            ));
        }
        self.settle()?;
        ensure!(self.replies == self.requests, "no reply to {request:?}");
        Ok(())
    }

    /// Returns the longest step since the previous call.
    fn run_for(&mut self, time: Duration) -> Result<Duration> {
        let end = self.now.plus(time);
        while self.now < end {
            self.now = self.now.plus(Duration::from_millis(1));
            for (id, process) in (1..).map(NodeId).zip(&mut self.processes) {
                self.events.extend(process.wake_at.take_if(|at| *at <= self.now).map(|_| (id, Event::Timer)));
            }
            self.settle()?;
        }
        Ok(std::mem::take(&mut self.longest))
    }

    fn settle(&mut self) -> Result<()> {
        while !self.events.is_empty() {
            while let Some((id, event)) = self.events.pop_front() {
                self.step(id, event).into_iter().try_for_each(|action| self.perform(id, action))?;
            }
            for (id, process) in (1..).map(NodeId).zip(&mut self.processes) {
                let completions = std::iter::from_fn(|| process.raft_disk.wait());
                self.events.extend(completions.map(|done| (id, Event::Disk(Volume::Raft, done))));
            }
        }
        Ok(())
    }

    fn step(&mut self, id: NodeId, event: Event) -> Actions {
        let (mut actions, waited) = (Actions::new(), self.cpu_wait().unwrap_or_default());
        let (node, started) = (&mut self.processes[id.0 as usize - 1].node, std::time::Instant::now());
        node.step(self.now, Event::WallClock(WallTime(WALL.0 + self.now.0 / 1000)), &mut actions);
        node.step(self.now, event, &mut actions);
        node.flush(&mut actions);
        let elapsed = started.elapsed();
        if elapsed > self.longest {
            let waited = self.cpu_wait().unwrap_or_default().saturating_sub(waited);
            self.longest = self.longest.max(elapsed.saturating_sub(waited));
        }
        actions
    }

    /// How long this thread has been runnable without running, if the kernel reports it.
    fn cpu_wait(&self) -> Option<Duration> {
        let mut text = [0; 64];
        let len = self.schedstat.as_ref()?.read_at(&mut text, 0).ok()?;
        str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
    }

    fn perform(&mut self, id: NodeId, action: Action) -> Result<()> {
        let process = &mut self.processes[id.0 as usize - 1];
        let mut send = |to, event| self.events.push_back((to, Event::Peer(id, event)));
        match action {
            Action::Send { to, message } => send(to, PeerEvent::Message(message)),
            Action::SendRequest { to, rpc, message, .. } => {
                send(to, PeerEvent::Request { call: CallId(rpc.0), message })
            }
            Action::SendResponse { to, call, message } => {
                send(to, PeerEvent::Response { rpc: RpcId(call.0), message })
            }
            Action::Disk(_, job) => process.raft_disk.submit(job),
            Action::WakeAt(at) => process.wake_at = Some(at),
            Action::Compute(task) => {
                process.tasks += 1;
                let output = std::thread::spawn(|| task.run()).join().ok().context("a task panicked")?;
                self.events.push_back((id, Event::Computed(output)));
            }
            Action::Reply { reply, .. } if reply == Reply::DONE => self.replies += 1,
            Action::Reply { .. } | Action::Stop(_) => bail!("unexpected {action:?}"),
            _ => {}
        }
        Ok(())
    }
}
