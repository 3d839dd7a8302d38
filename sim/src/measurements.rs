//! Part of the binary: runs that print figures.

use std::time::Instant;

use malachi_sim::{consensus, membership, scale};

use crate::Arguments;

/// Measures the CPU and network cost of idle Raft groups. `--seeds` sets the number of groups.
pub(crate) fn idle(arguments: &Arguments) {
    const TICKS: u64 = 300;
    let mut idle = consensus::idle::IdleCluster::new(arguments.seeds());
    idle.run_ticks(100);
    let envelopes = idle.envelopes;
    let bytes = idle.bytes;
    let started = Instant::now();
    idle.run_ticks(TICKS);
    let seconds = started.elapsed().as_secs_f64();
    let virtual_seconds = TICKS as f64 / 10.0;
    println!(
        "consensus-idle: {} groups on 3 nodes, 100 ms tick: {:.2} % of a core, {:.0} messages/s and \
         {:.0} bytes/s per node",
        arguments.seeds(),
        100.0 * seconds / virtual_seconds / 3.0,
        (idle.envelopes - envelopes) as f64 / virtual_seconds / 3.0,
        (idle.bytes - bytes) as f64 / virtual_seconds / 3.0,
    );
}

/// Prints the figures of a large cluster as they become known. Returns whether all are within their limits.
pub(crate) fn scale(arguments: &Arguments) -> bool {
    let seed = arguments.seed.unwrap_or(arguments.from);
    let nodes = arguments.nodes;
    println!(
        "scale: {nodes} nodes, seed {seed}; limits on growth come from {} nodes\n",
        scale::SMALL_CLUSTER
    );
    let small = if nodes == scale::SMALL_CLUSTER {
        Vec::new()
    } else {
        scale::run(scale::Setup { seed, nodes: scale::SMALL_CLUSTER, verbose: false }, &[], &mut |_| {})
    };
    println!("| figure | value | limit | real seconds so far |\n|---|---:|---:|---:|");
    let started = Instant::now();
    let mut print = |figure: &scale::Figure| println!("{figure} {} |", started.elapsed().as_secs());
    let figures =
        scale::run(scale::Setup { seed, nodes, verbose: arguments.seed.is_some() }, &small, &mut print);
    println!();
    let excessive: Vec<_> = figures.iter().filter(|figure| figure.is_excessive()).collect();
    for figure in &excessive {
        println!("{figure}");
    }
    let limits = figures.iter().filter(|figure| figure.limit.is_some()).count();
    println!("summary: {nodes} nodes, seed {seed}; {} of {limits} limits exceeded", excessive.len());
    excessive.is_empty()
}

/// Measures failure detection among 50 members under packet loss.
pub(crate) fn membership_loss(arguments: &Arguments) {
    let mut runs_with_false_deaths = 0;
    let runs = arguments.seeds();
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
