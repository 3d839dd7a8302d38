//! Part of the binary: runs that print figures instead of checking invariants.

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

/// Prints what a node does in clusters of 5 to 50. Returns whether the growth is within its limit.
pub(crate) fn scale(arguments: &Arguments) -> bool {
    const NODES: [u32; 4] = [5, 10, 25, 50];
    let seed = arguments.from;
    let runs = NODES.map(|nodes| {
        scale::measure(scale::Setup { seed, nodes, topics_per_node: 20, rounds: 40, records_per_segment: 8 })
    });
    let runs = runs.each_ref();
    let row = |name: &str, [a, b, c, d]: [f64; 4]| {
        println!("| {name} | {a:.0} | {b:.0} | {c:.0} | {d:.0} | {:.2} |", d / a);
    };
    println!("| per node | {} nodes | growth |", NODES.map(|nodes| nodes.to_string()).join(" | "));
    println!("|---|---:|---:|---:|---:|---:|");
    for (name, figures) in [
        ("commands applied/s", runs.map(|run| run.loaded.commands)),
        ("metadata held, bytes", runs.map(|run| run.metadata_bytes)),
        ("messages sent/s", runs.map(|run| run.loaded.messages)),
    ] {
        row(name, figures.map(|figure| figure.mean));
        row(&format!("{name}, highest node"), figures.map(|figure| figure.max));
    }
    row("idle messages sent/s", runs.map(|run| run.idle.messages.mean));
    row("new leaders after a node dies, ms", runs.map(|run| run.failover_ms as f64));
    for (phase, rates) in [("loaded", runs.map(|run| &run.loaded)), ("idle", runs.map(|run| &run.idle))] {
        row(&format!("{phase}: bytes sent/s"), rates.map(|it| it.sent_bytes.mean));
        for kind in rates[3].kinds.keys() {
            row(&format!("{phase}: {kind}/s"), rates.map(|it| it.kinds.get(kind).copied().unwrap_or(0.0)));
        }
    }
    let gossip = membership::loss::Setup { loss: 0.0, seconds: 60, ..membership::loss::Setup::standard() };
    let gossip = NODES.map(|nodes| membership::loss::Setup { count: nodes.into(), ..gossip });
    row("gossip bytes sent/s", gossip.map(|setup| membership::loss::measure(seed, setup).bytes_per_second));
    let excess = runs[3].excess_over(runs[0]);
    println!("\nscale: grew more than {} times: {excess:?}", scale::GROWTH_MAX);
    excess.is_empty()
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
