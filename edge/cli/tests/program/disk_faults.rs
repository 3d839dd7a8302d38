//! Tests real brokers under power cuts, on dead and frozen volumes, and with files removed while in use.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::explain::wait_told;
use crate::policies::malachi;
use crate::process::ext4::Ext4;
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes, wait_converged};
use crate::process::raw::{self, RawClient};
use crate::process::{Broker, Fixture, TARGET_FAILED, wait_for};

const TOPICS: usize = 12;

/// Produces numbered records and remembers which were acknowledged.
#[derive(Default)]
struct Load {
    round: u32,
    acked: [Vec<String>; TOPICS],
}

impl Load {
    /// Sends one record to each of the first `topics` topics in a single write, so that the appends can share
    /// the journal. Returns how many were acknowledged.
    fn produce(&mut self, client: &mut RawClient, topics: usize) -> usize {
        self.round += 1;
        let value = format!("record{}", self.round);
        let frame = |topic| raw::frame(topic as u32, &raw::produce(&format!("t{topic}"), &[&value]));
        client.send(&(0..topics).flat_map(frame).collect::<Vec<u8>>());
        let acked: Vec<_> = (0..topics).map(|_| client.reply()).filter(|reply| reply.ok).collect();
        acked.iter().for_each(|reply| self.acked[reply.correlation_id as usize].push(value.clone()));
        acked.len()
    }

    fn wait_writable(&mut self, fixture: &Fixture) {
        let mut client = connect(fixture);
        wait_for("every topic to accept writes", || self.produce(&mut client, TOPICS) == TOPICS);
    }

    fn wait_journaled(&mut self, fixture: &Fixture) {
        let mut client = connect(fixture);
        wait_for("appends to go through the journal", || {
            self.produce(&mut client, TOPICS) == TOPICS
                && metric(fixture, "malachi_store_journal_replicas") > 0
        });
    }

    fn assert_nothing_lost(&self, fixture: &Fixture) {
        for (topic, acked) in self.acked.iter().enumerate().filter(|(_, acked)| !acked.is_empty()) {
            let output = malachi(fixture, "admin", &["consume", &format!("t{topic}")]).unwrap();
            let read: BTreeSet<_> = output.split(|c: char| !c.is_ascii_alphanumeric()).collect();
            let lost = acked.iter().filter(|value| !read.contains(value.as_str())).count();
            assert!(lost == 0, "t{topic} lost {lost} of {} acknowledged records", acked.len());
        }
    }
}

fn standalone() -> Fixture {
    Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false")
}

fn connect(fixture: &Fixture) -> RawClient {
    RawClient::logged_in(fixture, "admin")
}

fn allow_disk_logs(broker: &mut Broker) {
    for pattern in ["malachi_server::log_events", "data directory is unusable", TARGET_FAILED] {
        broker.allow_log(pattern);
    }
}

fn start(fixture: &Fixture) -> Broker {
    let mut broker = fixture.start();
    allow_disk_logs(&mut broker);
    broker
}

fn start_with_topics(fixture: &Fixture) -> Broker {
    let broker = start(fixture);
    let mut client = connect(fixture);
    for topic in 0..TOPICS {
        client.request(1, &raw::create(&format!("t{topic}")));
        assert!(client.reply().ok);
    }
    broker
}

fn metric(fixture: &Fixture, name: &str) -> u64 {
    let text = fixture.http("/metrics").unwrap();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap_or(0)
}

fn find(dir: &Path, is_wanted: impl Fn(&PathBuf) -> bool) -> PathBuf {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(is_wanted).min().unwrap()
}

/// Waits until the metric, the log and `/ready` all report `cause` for the `log` or `raft` directory.
fn wait_reported(fixture: &Fixture, broker: &Broker, volume: &str, cause: &str) {
    let series = format!("malachi_volume_unusable{{cause=\"{cause}\",volume=\"{volume}\"}}");
    wait_for(&series, || metric(fixture, &series) == 1);
    let dir = fixture.dir.path().join(volume).display().to_string();
    let parts = [" ERROR ", "data directory is unusable", &dir, cause];
    wait_for("the log line", || broker.output().lines().any(|line| parts.iter().all(|p| line.contains(p))));
    let ready = fixture.http("/ready").unwrap();
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains(&format!("({cause})")), "{ready}");
}

/// Direct writes reach a loop device without an fsync, so only buffered I/O exposes every missing one.
#[test]
#[ignore = "needs ext4"]
fn acknowledged_records_survive_power_cuts_with_buffered_io() {
    cut_power_repeatedly("false");
}

#[test]
#[ignore = "needs ext4"]
fn acknowledged_records_survive_power_cuts_with_direct_io() {
    cut_power_repeatedly("true");
}

fn cut_power_repeatedly(direct_io: &str) {
    let fixture = standalone().with("MALACHI_LOG_DIRECT_IO", direct_io);
    let volume = Ext4::new(&fixture);
    let mut broker = start_with_topics(&fixture);
    let mut load = Load::default();
    volume.sync();
    // One topic writes to its own log, and many share the journal.
    for topics in [1, TOPICS, 1, TOPICS] {
        load.wait_journaled(&fixture);
        let mut client = connect(&fixture);
        (0..20).for_each(|_| assert_eq!(load.produce(&mut client, topics), topics));
        std::thread::scope(|scope| {
            let cut = scope.spawn(|| volume.shut_down());
            while !cut.is_finished() && load.produce(&mut client, topics) == topics {}
        });
        broker.kill();
        volume.remount();
        broker = start(&fixture);
        load.assert_nothing_lost(&fixture);
    }
}

#[test]
fn removed_segment_directory_stops_acknowledgements_into_it() {
    for topics in [1, TOPICS] {
        let fixture = standalone();
        let broker = start_with_topics(&fixture);
        let mut load = Load::default();
        let mut client = connect(&fixture);
        assert_eq!(load.produce(&mut client, 1), 1);
        crate::state_log::wait_for_meta_files(&fixture);
        let replica = find(&fixture.log_dir(), |dir| dir.join("copy.meta").exists());
        load.wait_journaled(&fixture);
        // A checkpoint may add a file during the removal.
        wait_for("the directory to be removed", || fs::remove_dir_all(&replica).is_ok());
        wait_for("the removal to be noticed", || {
            assert!(load.produce(&mut client, topics) >= topics - 1, "other topics are affected");
            broker.output().contains("was removed or renamed while in use")
        });
        wait_told(&fixture, "explain range t0 0", &["stalled", "were removed", "restart"]);
        // The removal destroyed these records. Whatever is acknowledged from now on must survive.
        load.acked[0].clear();
        (0..3).for_each(|_| assert!(load.produce(&mut client, TOPICS) >= TOPICS - 1));
        broker.kill();
        let _broker = start(&fixture);
        load.wait_writable(&fixture);
        assert!(
            malachi(&fixture, "admin", &["consume", "t0"]).is_err(),
            "the destroyed records are not missed"
        );
        malachi(&fixture, "admin", &["topic", "accept-loss", "t0", "--yes"]).unwrap();
        load.assert_nothing_lost(&fixture);
    }
}

#[test]
fn removed_journal_is_abandoned_without_loss() {
    let fixture = standalone();
    let broker = start_with_topics(&fixture);
    let mut load = Load::default();
    load.wait_journaled(&fixture);
    fs::remove_dir_all(fixture.log_dir().join("journal")).unwrap();
    let mut client = connect(&fixture);
    wait_for("the journal to be abandoned", || {
        assert_eq!(load.produce(&mut client, TOPICS), TOPICS);
        metric(&fixture, "malachi_store_journal_usable") == 0
    });
    broker.kill();
    let _broker = start(&fixture);
    load.assert_nothing_lost(&fixture);
}

#[test]
fn lost_data_directory_stops_all_acknowledgements() {
    type Fault = fn(&Path) -> std::io::Result<()>;
    let faults: [(&str, Fault); 4] = [
        ("raft", |dir| fs::remove_dir_all(dir)),
        ("raft", |dir| fs::remove_file(find(dir, |file| file.extension().is_some_and(|end| end == "wal")))),
        ("log", |dir| fs::rename(dir, dir.with_extension("old"))),
        ("log", |dir| {
            fs::rename(dir, dir.with_extension("old"))?;
            fs::create_dir(dir)?;
            fs::write(dir.join("lock"), "")
        }),
    ];
    for (volume, fault) in faults {
        let fixture = standalone();
        let broker = start_with_topics(&fixture);
        let mut load = Load::default();
        load.wait_journaled(&fixture);
        let mut client = connect(&fixture);
        fault(&fixture.dir.path().join(volume)).unwrap();
        wait_reported(&fixture, &broker, volume, "gone");
        wait_told(&fixture, "explain range t0 0", &["stalled", "is unusable (gone)"]);
        wait_told(&fixture, "cluster status", &["is unusable (gone)"]);
        assert_eq!(load.produce(&mut client, TOPICS), 0);
    }
}

/// Waits until `cluster status` and `explain` on a healthy node name the sick node's directory and `cause`.
fn wait_withdrawn(healthy: &Node, sick: &Node, cause: &str) {
    let fault = format!("{} is unusable ({cause})", sick.fixture.log_dir().display());
    for command in [&["cluster", "status"][..], &["explain", "node", sick.name]] {
        wait_for(&format!("{command:?} to report that {fault}"), || {
            let output = malachi(&healthy.fixture, "admin", command).unwrap_or_default();
            output.contains("has withdrawn") && output.contains(&fault)
        });
    }
}

/// Starts a cluster and writes to every topic. Also returns the index of the node with the most primaries.
fn start_loaded(nodes: &[Node; 3]) -> ([Option<Broker>; 3], Load, usize) {
    let mut brokers = start_cluster(nodes);
    let mut load = Load::default();
    let runtime = runtime();
    brokers.iter_mut().flatten().for_each(allow_disk_logs);
    (0..TOPICS).for_each(|topic| create_topic(&nodes[0], &format!("t{topic}"), &runtime));
    load.wait_writable(&nodes[0].fixture);
    let busiest = (0..3).max_by_key(|index| nodes[*index].metric("malachi_open_segments")).unwrap();
    (brokers, load, busiest)
}

#[test]
#[ignore = "needs ext4"]
fn dead_volume_is_reported_and_its_ranges_move() {
    let nodes = three_nodes();
    let volumes = nodes.each_ref().map(|node| Ext4::new(&node.fixture));
    let (brokers, mut load, sick) = start_loaded(&nodes);
    let healthy = &nodes[(sick + 1) % 3];
    volumes[sick].shut_down();
    // With its Raft log failed first, the node cannot seal its own segments.
    create_topic(healthy, "metadata-write", &runtime());
    for volume in ["log", "raft"] {
        wait_reported(&nodes[sick].fixture, brokers[sick].as_ref().unwrap(), volume, "failed");
    }
    wait_withdrawn(healthy, &nodes[sick], "failed");
    load.wait_writable(&healthy.fixture);
    load.assert_nothing_lost(&healthy.fixture);

    // A client that starts at the withdrawn node moves to its fallback broker.
    let [sick_port, fallback] =
        [nodes[sick].fixture.port.to_string(), format!("127.0.0.1:{}", healthy.fixture.port)];
    let produce = ["produce", "t0", "--sample", "1", "--port", &sick_port, "--fallback-brokers", &fallback];
    malachi(&healthy.fixture, "admin", &produce).unwrap();
}

#[test]
#[ignore = "needs ext4"]
fn frozen_volume_is_reported_and_its_node_returns_after_the_thaw() {
    let nodes = three_nodes();
    let volumes = nodes.each_ref().map(|node| Ext4::new(&node.fixture));
    let (brokers, mut load, sick) = start_loaded(&nodes);
    let healthy = &nodes[(sick + 1) % 3];
    let frozen = volumes[sick].freeze();
    load.produce(&mut connect(&healthy.fixture), TOPICS);
    create_topic(healthy, "metadata-write", &runtime());
    wait_reported(&nodes[sick].fixture, brokers[sick].as_ref().unwrap(), "log", "hung");
    wait_withdrawn(healthy, &nodes[sick], "hung");
    load.wait_writable(&healthy.fixture);
    drop(frozen);
    let node = &nodes[sick];
    wait_for("the node to return", || node.is_ready() && node.metric("malachi_peers_up") == Some(2));
    wait_converged(&nodes.each_ref());
    load.wait_writable(&node.fixture);
    load.assert_nothing_lost(&node.fixture);
}

#[test]
#[ignore = "needs ext4"]
fn voters_with_dead_log_volumes_keep_voting_also_after_a_restart() {
    let voters = three_nodes();
    let spare = Node::new("d").with_seeds(&voters[0].seed_entry());
    let volumes = [0, 1].map(|index| Ext4::for_log(&voters[index].fixture));
    let mut brokers = start_cluster(&voters);
    let mut spare_broker = spare.start();
    brokers.iter_mut().flatten().chain([&mut spare_broker]).for_each(allow_disk_logs);
    let assert_served = |topic: &str| {
        for sick in &voters[..2] {
            wait_withdrawn(&spare, sick, "failed");
        }
        create_topic(&spare, topic, &runtime());
        wait_for("a write", || spare.fixture.run(&format!("produce {topic} --sample 1")).is_ok());
    };
    volumes.iter().for_each(Ext4::shut_down);
    assert_served("failed");

    for index in [0, 1] {
        brokers[index] = None;
        let mut broker = voters[index].spawn();
        allow_disk_logs(&mut broker);
        broker.allow_log("starting only to vote");
        brokers[index] = Some(broker);
    }
    assert_served("restarted");

    // Nothing holds the dead volumes open now.
    volumes.iter().for_each(Ext4::remount);
    wait_for("the nodes to restart by themselves", || voters.iter().all(Node::is_ready));
}
