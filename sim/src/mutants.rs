//! Part of the binary: maps each mutant to the world that detects it, and prints the `--mutants` report.

use std::fmt::Debug;

use clap::ValueEnum as _;

use crate::{Arguments, RunTotals, WorldKind, run_world};

/// A mutant that survives this many seeds fails the report.
const SEEDS_MAX: u64 = 30_000;

/// A mutant's name and world. `None` means that only a dedicated test in `sim/tests` detects it.
type Entry = (String, Option<WorldKind>);

fn broker_world(mutant: broker::mutants::Mutant) -> Option<WorldKind> {
    use broker::mutants::Mutant::*;
    match mutant {
        AckEarly | ReadUncommitted | ResumeSegment | SealShort | LoseCommit | SkipAtBoundary | ReplyTwice
        | CompleteOldest | PersistEarly | ForgetWake | ErrorIsEnd | IgnoreFailure | CountLate
        | SplitEarly | ForgetWaiting | MergeOneSide | ReadSiblings | MergedUnfiltered | KeylessWrongSpan
        | LeaveEarly | IgnoreCredit | CommitForOthers | MissChildWake | IgnoreFailedSubBatch
        | LeaveOwnerless | AssignFromScratch | TimeGoesBack | LeaveStreaming | RejoinAfterLeave
        | BlockAllRanges | PushAhead | KeepStreams | KeepOrphans => Some(WorldKind::Broker),
        ObservePastGap | FollowerReadIndex | SkipStartupBarrier | ResendUnknown | CountLearner
        | MatchForeignProposal | AnyFence | TakeLease | KeepAttributes | ReadyUncovered | DeleteMigrating
        | RemoveUncopied | AnyTerm | ActAfterStepDown | ShrinkFirst | AwaitAllVnodes => {
            Some(WorldKind::Cluster)
        }
        ReadPastCommitted | AckUnreplicated | CountPrimaryTwice | SealShortest | TrimBelowSeal
        | DeleteBeforeCommit | NeverSpread | NeverPatch | AckSealedDuplicate | AppendOutOfOrder
        | ForgetProducers | ForgetParents | AcceptForgotten | AckDuplicateEarly | KeepUnstored
        | KeylessRoundRobin | TrustConnected | TrustLocalEnd => Some(WorldKind::Records),
        SkipUncounted | TrustWallClock | StayInFuture => Some(WorldKind::Loss),
        JoinSubBatches => Some(WorldKind::Groups),
        RemoveFirst | ExpireUnresolved | SweepWithoutGrace => Some(WorldKind::Maintenance),
        CountRebuilding | KeepFailing | CountQuarantined | RepairOnExcluded | RecreateSealed
        | SweepCached | UnfenceEarly => None,
    }
}

fn all() -> Vec<Entry> {
    fn entries<M: Copy + Debug>(mutants: &[M], world: fn(M) -> Option<WorldKind>) -> Vec<Entry> {
        mutants.iter().map(|mutant| (format!("{mutant:?}"), world(*mutant))).collect()
    }
    use storage::mutants::Mutant as Storage;
    [
        entries(&Storage::ALL, |_| Some(WorldKind::Store)),
        entries(&raft::mutants::Mutant::ALL, |_| Some(WorldKind::Raft)),
        entries(&consensus::mutants::Mutant::ALL, |_| Some(WorldKind::Consensus)),
        entries(&membership::mutants::Mutant::ALL, |_| Some(WorldKind::Membership)),
        entries(&broker::control::bootstrap::Mutant::ALL, |_| Some(WorldKind::Bootstrap)),
        entries(&broker::mutants::Mutant::ALL, broker_world),
    ]
    .concat()
}

/// The world to run when `--mutant` is given without `--world`.
pub(crate) fn default_world(mutant: &str) -> Result<WorldKind, String> {
    let (names, worlds): (Vec<_>, Vec<_>) = all().into_iter().unzip();
    let index = names.iter().position(|name| name == mutant);
    let index = index.ok_or_else(|| format!("unknown mutant; expected one of: {}", names.join(", ")))?;
    worlds[index].ok_or_else(|| format!("only a dedicated test detects {mutant}; pass --world or --scenario"))
}

/// Prints a Markdown table. Fails unless each mutant breaks a seed that passes without it.
#[expect(clippy::print_stdout, reason = "command-line output")]
pub(crate) fn report(arguments: &Arguments) -> Result<RunTotals, String> {
    println!("| World | Mutant | Seeds until detected | Violation |\n|---|---|---:|---|");
    let only = arguments.world.filter(|world| *world != WorldKind::All);
    for (name, world) in all().into_iter().filter(|(_, world)| only.is_none() || *world == only) {
        let Some(world) = world else {
            println!("| dedicated test | `{name}` | not run | |");
            continue;
        };
        let mutated = Arguments { mutant: Some(name.clone()), seeds: SEEDS_MAX, ..arguments.clone() };
        let RunTotals { runs, last_failure, .. } = run_world(world, &mutated)?;
        let failure = last_failure.ok_or_else(|| format!("{name} was not detected in {runs} seeds"))?;
        let control = Arguments { from: arguments.from + runs - 1, seeds: 1, ..arguments.clone() };
        if let Some(failure) = run_world(world, &control)?.last_failure {
            return Err(format!("seed {} also fails without {name}: {failure}", control.from));
        }
        // A failure message starts with the id of the invariant.
        let invariant = failure.split(' ').next().unwrap_or_default();
        let world = world.to_possible_value().unwrap_or_default();
        println!("| {} | `{name}` | {runs} | {invariant} |", world.get_name());
    }
    Ok(RunTotals::default())
}
