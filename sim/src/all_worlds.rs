//! Part of the binary: `--world all`, a time-limited run of every randomised world.

use std::time::Instant;

use crate::{Arguments, RunTotals, WorldKind, run_world};

/// A world with its maximum seeds and seconds. `--seconds` overrides the latter.
type Budget = (WorldKind, u64, u64);

/// One list per thread. Both take about the same time.
const BUDGETS: [&[Budget]; 2] = [
    &[
        (WorldKind::Store, 1200, 80),
        (WorldKind::RaftLog, 400, 30),
        (WorldKind::Broker, 400, 130),
        (WorldKind::Maintenance, 150, 60),
        (WorldKind::Records, 10_000, 180),
        (WorldKind::Loss, 10_000, 100),
        (WorldKind::FaultSweep, 22_400, 60),
    ],
    &[
        (WorldKind::Bootstrap, 20_000, 20),
        (WorldKind::Raft, 300, 60),
        (WorldKind::Consensus, 150, 60),
        (WorldKind::Membership, 300, 60),
        (WorldKind::Cluster, 150, 150),
        (WorldKind::Groups, 10_000, 250),
    ],
];

#[expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "the runner's output, threads and timing"
)]
pub(crate) fn run(arguments: &Arguments) -> Result<RunTotals, String> {
    let started = Instant::now();
    let run_one = |&(world, seeds, seconds): &Budget| {
        let seconds = arguments.seconds.or(Some(seconds));
        run_world(world, &Arguments { seeds, seconds, ..arguments.clone() })
    };
    let results = std::thread::scope(|scope| {
        let threads = BUDGETS.map(|list| scope.spawn(move || list.iter().map(run_one).collect::<Vec<_>>()));
        threads.map(|thread| thread.join().expect("a simulator thread panicked"))
    });
    let mut all = RunTotals { seconds: started.elapsed().as_secs_f64(), ..RunTotals::default() };
    for totals in results.into_iter().flatten() {
        let totals = totals?;
        all.runs += totals.runs;
        all.failures += totals.failures;
        all.virtual_hours += totals.virtual_hours;
    }
    let RunTotals { runs, virtual_hours, failures, seconds, .. } = all;
    println!("all: {runs} seeds, {virtual_hours:.1} virtual hours, {failures} failures, {seconds:.0} s");
    Ok(all)
}
