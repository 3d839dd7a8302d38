//! Part of the binary: runs that print figures instead of checking invariants.

use std::time::Instant;

use malachi_sim::{consensus, membership, scale};

use crate::Arguments;

/// Measures the CPU and network cost of idle Raft groups. `--seeds` sets the number of groups.
pub(crate) fn idle(arguments: &Arguments) {
    const TICKS: u64 = 300;
    let mut idle = consensus::idle::IdleCluster::new(arguments.seeds);
    idle.run_ticks(100);
    let (envelopes, bytes) = (idle.envelopes, idle.bytes);
    let started = Instant::now();
    idle.run_ticks(TICKS);
    let seconds = started.elapsed().as_secs_f64();
    let virtual_seconds = TICKS as f64 / 10.0;
    println!(
        "consensus-idle: {} groups on 3 nodes, 100 ms tick: {:.2} % of a core, {:.0} messages/s and \
         {:.0} bytes/s per node",
        arguments.seeds,
        100.0 * seconds / virtual_seconds / 3.0,
        (idle.envelopes - envelopes) as f64 / virtual_seconds / 3.0,
        (idle.bytes - bytes) as f64 / virtual_seconds / 3.0,
    );
}

/// Measures the memory use, idle traffic and failover time of a large cluster.
pub(crate) fn scale(arguments: &Arguments) {
    let setup = scale::Setup::standard();
    println!("scale: {} nodes, {} vnodes, {} topics", setup.nodes, setup.vnodes, setup.topics);
    let baseline = resident_bytes();
    let state = scale::metadata_state(setup);
    let bytes = resident_bytes().saturating_sub(baseline);
    println!(
        "metadata: {:.0} MiB per node, {} bytes per topic",
        bytes as f64 / 1_048_576.0,
        bytes / setup.topics
    );
    drop(state);
    let lossless = membership::loss::Setup {
        count: setup.nodes,
        loss: 0.0,
        seconds: 300,
        ..membership::loss::Setup::standard()
    };
    for loss in [0.0, 0.05] {
        let stats = membership::loss::measure(arguments.from, membership::loss::Setup { loss, ..lossless });
        println!(
            "gossip, {:.0} % packet loss: {:.0} bytes/s per node; node failure detected after {:.1} s, \
             known to all after {:.1} s; {} false positives",
            loss * 100.0,
            stats.bytes_per_second,
            stats.first_detection,
            stats.last_detection,
            stats.false_deaths,
        );
    }
    let stats = scale::measure(setup);
    println!(
        "Raft groups: all have a leader {:.1} s after startup; idle traffic {:.0} messages/s and {:.0} \
         bytes/s per node",
        stats.all_elected, stats.envelopes, stats.bytes
    );
    println!(
        "failure of a node leading {} groups: half have a new leader after {:.1} s, all after {:.1} s; \
         {} other groups changed leader",
        stats.leaderless, stats.half_failed_over, stats.all_failed_over, stats.disturbed
    );
}

/// Returns the resident set size of this process in bytes, or 0 if it is unavailable.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// Measures failure detection among 50 members under packet loss.
pub(crate) fn membership_loss(arguments: &Arguments) {
    let mut runs_with_false_deaths = 0;
    let runs = arguments.seeds;
    for seed in (arguments.from..).take(runs as usize) {
        let stats = membership::loss::measure(seed, membership::loss::Setup::standard());
        runs_with_false_deaths += u64::from(stats.false_deaths > 0);
        println!(
            "{seed}: {} false positives, {} suspicions; node failure detected after {:.1} s, known to \
             all after {:.1} s; joined in {:.1} s; {:.0} bytes/s per node",
            stats.false_deaths,
            stats.suspicions,
            stats.first_detection,
            stats.last_detection,
            stats.joined,
            stats.bytes_per_second,
        );
    }
    println!("membership-loss: {runs} runs, {runs_with_false_deaths} with a false positive");
}
