//! The storage drill: truncated, deleted and corrupt replicas on followers and primaries, and a full volume.
//!
//! One node is damaged at a time and repaired before the next fault, because data lost on two disks at once
//! may be unrecoverable. Reads are checked strictly throughout: another node must serve whatever is damaged.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use super::load::Load;
use super::replicas::{self, Damage};
use super::rig::{RECOVERY_TIMEOUT, Rig, Volumes, assert_available_during};
use super::{DrillConfig, Random, log, pause_for, wait_until_clear};
use crate::process::{TARGET_FAILED, wait_for};

/// Damage that is also injected while the broker is running.
const LIVE_DAMAGE: [Damage; 5] =
    [Damage::CorruptRecord, Damage::CorruptLength, Damage::Halved, Damage::Removed, Damage::CorruptMeta];
/// Maximum sealed replicas damaged per fault.
const SEALED_REPLICAS_MAX: usize = 3;
/// The node whose log is on a small volume, and that volume's size in MiB.
const SMALL_VOLUME: (usize, u32) = (2, 384);
/// Minimum time that the volume stays full.
const FULL_DURATION: Duration = Duration::from_secs(8);

/// Log messages caused by corrupt replicas and a full volume.
const EXPECTED_LOGS: [&str; 7] = [
    TARGET_FAILED,
    "segment replica",
    "rebuilt a corrupt or missing copy.meta",
    "only replica of a segment",
    "segment failed in storage",
    "failed to open segment",
    "read failed",
];

pub(crate) fn run(config: DrillConfig) {
    let mut random = Random::new(config.seed);
    let (node, mib) = SMALL_VOLUME;
    let mut rig = Rig::start(&EXPECTED_LOGS, Volumes::OneSmall { node, mib });
    let load = rig.load();
    let began = Instant::now();
    let mut damages: Vec<(Damage, bool)> = Damage::ALL.map(|damage| (damage, false)).to_vec();
    damages.extend(LIVE_DAMAGE.map(|damage| (damage, true)));
    random.shuffle(&mut damages);
    log(&format!("storage drill, DRILL_SEED={}: {damages:?} first", config.seed));
    let all = damages.clone();
    let mut damages = damages.into_iter();
    let mut next_damage = |random: &mut Random| {
        damages.next().or_else(|| (began.elapsed() < config.duration).then(|| all[random.below(all.len())]))
    };
    while let Some((damage, is_live)) = next_damage(&mut random) {
        wait_for("sealed segments to damage", || {
            rig.log_dirs().iter().all(|dir| replicas::sealed(dir).len() >= SEALED_REPLICAS_MAX)
        });
        load.take_longest_pause();
        // Target the busiest primary half of the time.
        let target = if random.below(2) == 0 { rig.busiest() } else { random.below(3) };
        if is_live {
            damage_live(&mut rig, &load, damage, target, &mut random);
        } else {
            damage_stopped(&mut rig, &load, damage, target, &mut random);
        }
    }
    run_full_volume(&mut rig, &load);
    rig.assert_no_gaps();
    rig.finish(load, "Storage", config);
}

/// Kills a node, damages some sealed replicas and all active ones (including its primaries), and restarts it.
fn damage_stopped(rig: &mut Rig, load: &Load, damage: Damage, target: usize, random: &mut Random) {
    let began = Instant::now();
    rig.kill(target);
    assert_available_during(load, Duration::from_millis(200), "a node is down");
    let dir = rig.nodes[target].fixture.log_dir();
    let active = replicas::active(&dir);
    let mut names = sample(replicas::sealed(&dir), random);
    names.extend(active.iter().cloned());
    names.retain(|name| damage.inject(&dir.join(name), random));
    let active_count = names.iter().filter(|name| active.contains(*name)).count();
    rig.start_node(target);
    let description = format!(
        "{damage:?}: {} replicas on {} ({active_count} active), node stopped",
        names.len(),
        rig.nodes[target].name
    );
    await_repair(rig, load, target, description, began, &names);
}

/// Damages sealed replicas while the broker is running.
fn damage_live(rig: &mut Rig, load: &Load, damage: Damage, target: usize, random: &mut Random) {
    let began = Instant::now();
    let dir = rig.nodes[target].fixture.log_dir();
    let mut names = sample(replicas::sealed(&dir), random);
    names.retain(|name| damage.inject(&dir.join(name), random));
    let description =
        format!("{damage:?}: {} replicas on {}, node running", names.len(), rig.nodes[target].name);
    await_repair(rig, load, target, description, began, &names);
}

/// Picks up to `SEALED_REPLICAS_MAX` names at random.
fn sample(names: BTreeSet<String>, random: &mut Random) -> Vec<String> {
    let mut names: Vec<String> = names.into_iter().collect();
    random.shuffle(&mut names);
    names.truncate(SEALED_REPLICAS_MAX);
    names
}

/// Reads every topic through the damaged node `target`. Then waits until the damaged segments and all other
/// sealed ones are complete on every node.
#[track_caller]
fn await_repair(
    rig: &mut Rig,
    load: &Load,
    target: usize,
    description: String,
    began: Instant,
    names: &[String],
) {
    let duration = began.elapsed();
    load.assert_complete_during(&description, Some(target));
    let dirs = rig.log_dirs();
    let mut pending: BTreeSet<String> = dirs.iter().flat_map(|dir| replicas::sealed(dir)).collect();
    pending.extend(names.iter().cloned());
    let took = wait_until_clear(RECOVERY_TIMEOUT, || {
        load.assert_no_violations();
        let mut problem = None;
        pending.retain(|name| match replicas::verify_segment(&dirs, name) {
            Ok(replica) => {
                // An active replica can look intact now and reveal damage later, so wait until it is sealed.
                let is_active = replica.meta.sealed_at.is_none();
                if is_active {
                    problem = Some(format!("{name} is still active"));
                }
                is_active
            }
            Err(found) => {
                problem = Some(found);
                true
            }
        });
        problem
    });
    took.unwrap_or_else(|problem| panic!("after {description}: {problem}"));
    rig.await_recovery(load, description, duration, began.elapsed().saturating_sub(duration));
}

/// Fills a running node's volume, then frees it.
fn run_full_volume(rig: &mut Rig, load: &Load) {
    let (target, _) = SMALL_VOLUME;
    load.take_longest_pause();
    let failures = |rig: &Rig| rig.metric_sum(target, "malachi_disk_failures_total").unwrap_or(0);
    let began = Instant::now();
    let before = failures(rig);
    let filler = rig.nodes[target].fixture.log_dir().join("filler");
    let mut file = File::create(&filler).unwrap();
    let took = wait_until_clear(RECOVERY_TIMEOUT, || {
        fill_up(&mut file);
        (failures(rig) == before).then(|| "the full volume caused no disk failure".to_owned())
    });
    took.unwrap();
    let acked = load.acked();
    while began.elapsed() < FULL_DURATION {
        // Immediately consume any space that the node frees.
        fill_up(&mut file);
        pause_for(Duration::from_millis(100));
    }
    let took = wait_until_clear(RECOVERY_TIMEOUT, || load.stalled_writer(&acked));
    took.unwrap_or_else(|name| panic!("writer {name} is stalled while a volume is full"));
    load.assert_complete_during("a volume is full", Some(target));
    drop(file);
    std::fs::remove_file(&filler).unwrap();
    let duration = began.elapsed();
    // The node must accept and complete a new replica without a restart.
    let dirs = rig.log_dirs();
    let mut existing = replicas::names(&dirs[target]);
    let took = wait_until_clear(RECOVERY_TIMEOUT, || {
        load.assert_no_violations();
        let current = replicas::names(&dirs[target]);
        let is_new = current.difference(&existing).any(|name| is_complete(&dirs[target], name));
        existing = existing.intersection(&current).cloned().collect();
        (!is_new).then(|| "the node accepts no new replicas".to_owned())
    });
    let took = took.unwrap_or_else(|problem| panic!("after freeing the volume: {problem}"));
    rig.await_recovery(load, format!("{}: full volume", rig.nodes[target].name), duration, took);
}

fn is_complete(dir: &Path, name: &str) -> bool {
    replicas::verify_segment(&[dir.to_owned()], name).is_ok_and(|replica| replica.meta.sealed_at.is_some())
}

/// Writes until the volume is completely full.
fn fill_up(file: &mut File) {
    let chunk = vec![0x5a; 1 << 20];
    for bytes in [1 << 20, 1 << 12, 1] {
        while file.write_all(&chunk[..bytes]).is_ok() {}
    }
}
