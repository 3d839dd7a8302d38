//! The tier drill: three small nodes take ten times their volumes' size while MinIO misbehaves. They are then
//! destroyed, and a new cluster takes over from the bucket alone.

mod records;

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use ::load::s3::{Fault, Minio, Proxy, variables};
use client::{Client, Reason};
use serde_json::Value;

use self::records::{BATCH_BYTES, Clients, EVENTS, Reader, Running, STATE, VALUE_BYTES};
use super::cgroup::{self, Cgroup};
use super::{DrillConfig, Random, binary, env_number, log, pause_for, wait_until_clear};
use crate::backup::{command, json, ok, refused};
use crate::process::ext4::Ext4;
use crate::process::node::{Node, runtime, three_nodes, wait_converged};
use crate::process::{Broker, Fixture, TARGET_FAILED};

const BUCKET: &str = "drill";
const VOLUME_MB: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(240);
/// Each fault, and one in how many requests it hits.
const FAULTS: [(Fault, u64); 6] = [
    (Fault::Throttle, 1),
    (Fault::Hang, 1),
    (Fault::Reset, 2),
    (Fault::LostReply, 2),
    (Fault::Corrupt, 3),
    (Fault::Full, 1),
];
const SETTINGS: [(&str, &str); 14] = [
    ("SEGMENT_MAX_BYTES", "4MiB"),
    ("AUTO_SPLIT", "false"),
    ("RETENTION_INTERVAL_MS", "1s"),
    ("TIER_BACKUP_INTERVAL_MS", "3s"),
    ("TIER_SWEEP_INTERVAL_MS", "5s"),
    ("TIER_KEPT_PERIOD_MS", "15s"),
    ("TIER_KEPT_SPACING_MS", "5s"),
    ("TIER_SCAN_INTERVAL_MS", "250ms"),
    ("TIER_SCRUB_INTERVAL_MS", "2s"),
    ("TIER_SMALL_SEGMENT_BYTES", "1MiB"),
    ("TIER_SMALL_SEGMENT_AGE_MS", "5s"),
    ("TIER_LOCAL_MAX_AGE_MS", "5s"),
    ("TIER_PRODUCER_STATE_AGE_MS", "5s"),
    ("TIER_FOLD_ROWS", "4"),
];

/// Three nodes' volumes and memory limits. The fields are dropped in this order.
struct Machines {
    _volumes: [Ext4; 3],
    _cgroups: Vec<Cgroup>,
    nodes: [Node; 3],
}

impl Machines {
    fn start(proxy: &Proxy) -> (Self, [Option<Broker>; 3]) {
        let mut cgroups = Vec::new();
        let nodes = three_nodes().map(|node| {
            let group = Cgroup::create(node.name);
            let fixture = cgroup::limit(configure(node.fixture, variables(proxy.port)), group.as_ref());
            cgroups.extend(group);
            Node { fixture: if node.name == "c" { fixture.with_shared_thread() } else { fixture }, ..node }
        });
        log(&format!("starting 3 nodes, {} of them in a memory cgroup", cgroups.len()));
        let volumes = nodes.each_ref().map(|node| Ext4::with_size(&node.fixture, VOLUME_MB * 1_000_000));
        let brokers = nodes.each_ref().map(|node| Some(start(&node.fixture)));
        wait_converged(&nodes.each_ref());
        (Self { _volumes: volumes, _cgroups: cgroups, nodes }, brokers)
    }
}

fn configure(mut fixture: Fixture, variables: Vec<(String, String)>) -> Fixture {
    fixture.binary = binary();
    fixture.env.extend(variables);
    SETTINGS.iter().fold(fixture, |fixture, (name, value)| fixture.with(&format!("MALACHI_{name}"), value))
}

fn start(fixture: &Fixture) -> Broker {
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    // Volumes fill during an outage.
    broker.allow_log("no space left");
    broker.allow_log(TARGET_FAILED);
    // A node cannot tell that the proxy corrupted only the download.
    broker.allow_log("an object is missing or corrupt");
    broker
}

/// Fails if the broker has exited by itself.
fn kill(broker: Broker) {
    let peak = broker.peak_memory_mib();
    log(&format!("killing a node that used at most {peak} MiB"));
    assert!(peak << 20 < cgroup::LIMIT_BYTES);
    broker.kill();
}

#[track_caller]
fn wait(fixture: &Fixture, what: &str, mut is_done: impl FnMut() -> bool) {
    let result = wait_until_clear(TIMEOUT, || {
        (!is_done()).then(|| pause_for(Duration::from_millis(250))).map(|()| String::new())
    });
    assert!(result.is_ok(), "timed out waiting for {what}:\n{}", ok(fixture, "tier status"));
}

fn status(fixture: &Fixture) -> Value {
    json(fixture, "tier status")
}

/// A round is behind, and the command fails, until the upload backlog has drained.
#[track_caller]
fn back_up(fixture: &Fixture) {
    wait(fixture, "a complete backup", || {
        command(fixture, "tier backup --wait 1m").output().unwrap().status.success()
    });
}

#[track_caller]
fn read_all(node: &Node, mut reader: Reader, batches: u64) -> Reader {
    reader.read(node, u64::MAX).unwrap();
    reader.assert_has(batches);
    reader
}

/// Only the metadata of the kept backups may remain: at most one object for each vnode, each smaller than one record.
#[track_caller]
fn wait_until_swept(fixture: &Fixture, minio: &Minio, bucket: &str) {
    wait(fixture, "the last data object to be deleted", || {
        let mut objects = minio.objects(bucket).unwrap();
        objects.retain(|(name, _)| !name.contains("manifests/"));
        let vnode_count = json(fixture, "cluster ring")["vnodes"].as_array().unwrap().len();
        objects.len() <= vnode_count && objects.iter().all(|(_, bytes)| *bytes < VALUE_BYTES as u64)
    });
}

pub(crate) fn run(config: DrillConfig) {
    let began = Instant::now();
    let minio = Minio::start(&std::env::temp_dir(), BUCKET).unwrap();
    let proxy = Proxy::start(minio.port).unwrap();
    proxy.set_latency(Duration::from_millis(10));
    let report = |text: &str| log(&format!("{:4} s: {text}", began.elapsed().as_secs()));
    report(&format!("seed {}", config.seed));
    let (backed_up, paused) = fill_and_destroy(&proxy, Random::new(config.seed), &report);

    let (machines, brokers) = Machines::start(&proxy);
    let [a, b, c] = &machines.nodes;
    report(ok(&a.fixture, &format!("restore s3://{BUCKET}/cluster --take-over --yes")).trim());
    runtime().block_on(Client::connect(&b.fixture.address(), "survivor", "from-the-old-cluster")).unwrap();
    proxy.inject(Fault::Throttle, 1);
    let refusal = Reader::new(EVENTS).read(a, u64::MAX).unwrap_err();
    assert_eq!(refusal.reason(), Some(Reason::ObjectStoreUnavailable), "{refusal}");
    proxy.heal();
    let records = read_all(b, Reader::new(EVENTS), backed_up).records;
    assert_eq!(read_all(c, paused, backed_up).records, records, "the group resumed at the wrong record");
    read_all(b, Reader::new(STATE), backed_up);
    ok(&c.fixture, &format!("produce {EVENTS} --sample 10"));
    back_up(&c.fixture);
    report(&format!("the new cluster has all {records} records, the user and the group's position"));

    let tier = status(&a.fixture);
    let release = format!("tier drop-manifest {}", tier["protected"][0]);
    assert!(tier["problems"].to_string().contains(&release), "{tier}");
    ok(&a.fixture, &format!("{release} --yes"));
    for topic in [EVENTS, STATE] {
        ok(&a.fixture, &format!("topic delete {topic} --purge --force --yes"));
    }
    wait_until_swept(&a.fixture, &minio, BUCKET);
    brokers.into_iter().flatten().for_each(kill);
    report(&format!("no data object is left; {:?}", proxy.counts()));
}

/// Returns the batches that were acknowledged before the last backup, and a reader at a group's position.
fn fill_and_destroy(proxy: &Proxy, mut random: Random, report: &impl Fn(&str)) -> (u64, Reader) {
    let batches = (env_number("DRILL_MB").unwrap_or(10 * VOLUME_MB) * 1_000_000).div_ceil(BATCH_BYTES);
    let (machines, mut brokers) = Machines::start(proxy);
    let nodes = &machines.nodes;
    let admin = &machines.nodes[0].fixture;
    ok(admin, &format!("tier enable s3://{BUCKET}/cluster"));
    ok(admin, "user create survivor from-the-old-cluster --perms consume");
    ok(admin, &format!("topic create {EVENTS}"));
    ok(admin, &format!("topic create {STATE} --compact --set max.compaction.lag.ms=20000"));
    let clients = Clients::default();
    let mut faults = FAULTS;
    random.shuffle(&mut faults);
    let acked = || clients.acked.load(SeqCst);
    std::thread::scope(|scope| {
        let _running = Running(&clients);
        let threads = [scope.spawn(|| clients.write(nodes)), scope.spawn(|| clients.read(nodes))];
        for (step, (fault, every)) in (0..).zip(faults) {
            let before = acked();
            let met = proxy.counts().faults;
            proxy.inject(fault, every);
            wait(admin, "produces during the fault", || acked() > before + 2 && proxy.counts().faults > met);
            let target = batches * (step + 1) / FAULTS.len() as u64;
            clients.target.store(target, SeqCst);
            ok(
                admin,
                &format!("range split {} {} --yes", if step % 2 == 0 { STATE } else { EVENTS }, step / 2),
            );
            pause_for(random.between(2000, 6000));
            proxy.heal();
            // The kill interrupts the uploads that catch up.
            pause_for(random.between(0, 3000));
            let victim = usize::try_from(step % 3).unwrap();
            kill(brokers[victim].take().unwrap());
            pause_for(random.between(500, 3000));
            brokers[victim] = Some(start(&nodes[victim].fixture));
            for batch in acked()..target {
                wait(admin, "the writer", || acked() > batch);
            }
            back_up(admin);
            assert!(!threads.iter().any(|thread| thread.is_finished()), "a client failed");
            report(&format!(
                "{} MB written; survived {fault:?}, a split and a kill",
                acked() * BATCH_BYTES / 1_000_000
            ));
        }
        wait(admin, "compaction", || read_all(&nodes[0], Reader::new(STATE), acked()).is_compacted(acked()));
        let mut paused = Reader::new(EVENTS);
        paused.read(&nodes[1], batches * 3 / 4).unwrap();
        report(&format!("{} records read back", read_all(&nodes[2], paused.clone(), acked()).records));
        let cursor = paused.fetch.cursor.take().unwrap();
        runtime().block_on(async { nodes[1].admin().await.commit(EVENTS, b"paused", cursor).await }).unwrap();
        paused.fetch.group = Some("paused".into());
        let backed_up = acked();
        back_up(admin);
        assert_eq!(status(admin)["missing_objects"], 0);
        brokers.iter_mut().filter_map(Option::take).for_each(kill);
        (backed_up, paused)
    })
}

/// One node each on a versioned bucket, on one with Object Lock, and with credentials that cannot delete.
pub(crate) fn run_with_protections() {
    let minio = &Minio::start(&std::env::temp_dir(), BUCKET).unwrap();
    minio.create_protected_buckets().unwrap();
    let limited = minio.variables_allowing(&["s3:GetObject", "s3:PutObject", "s3:ListBucket"]).unwrap();
    let run = |bucket: &str, variables| {
        let fixture = &configure(Fixture::new(), variables).with("MALACHI_SEGMENT_MAX_BYTES", "1024");
        let _broker = start(fixture);
        let mut enable = format!("tier enable s3://{bucket}");
        let can_delete = bucket != BUCKET;
        if !can_delete {
            refused(fixture, &enable, &["cannot delete", "AccessDenied", "--without-delete"]);
            enable.push_str(" --without-delete");
        }
        ok(fixture, &enable);
        ok(fixture, "topic create t");
        ok(fixture, "produce t --sample 2000");
        let records = ok(fixture, "consume t");
        wait(fixture, "eviction", || {
            let status = status(fixture);
            status["local_bytes"] == 0 && status["remote_bytes"] != 0
        });
        assert!(ok(fixture, "consume t") == records, "{bucket} returned other records");
        ok(fixture, "topic delete t --purge --yes");
        back_up(fixture);
        if can_delete {
            wait_until_swept(fixture, minio, bucket);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| run("versioned", variables(minio.port)));
        scope.spawn(|| run("locked", variables(minio.port)));
        run(BUCKET, limited);
    });
}
