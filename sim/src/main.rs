//! Command-line runner for the simulator. It prints a summary of the seeds it ran, and a replay command for
//! each failure.

mod all_worlds;
mod mutants;

use std::fmt::Display;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use malachi_sim::{
    bootstrap, broker, cluster, consensus, maintenance, membership, raft, raft_log, scale, store,
};

/// Simulated disks allocate and free megabytes at a time, which costs a system call each time with the libc
/// allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the deterministic simulator.
#[derive(Clone, Debug, Parser)]
struct Arguments {
    /// The world to simulate. Defaults to the world of `--scenario` or `--mutant`, to `store` with `--seed`,
    /// and otherwise to `all`.
    #[arg(long, value_enum)]
    world: Option<WorldKind>,
    /// Replay a single seed and print every event.
    #[arg(long)]
    seed: Option<u64>,
    /// First seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// Stop after this many seconds, even if seeds remain.
    #[arg(long)]
    seconds: Option<u64>,
    /// Continue with the next seed after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Name of the scenario to run with `--world scenario`.
    #[arg(long)]
    scenario: Option<String>,
    /// Cluster worlds: end the fault phase after this many virtual milliseconds.
    #[arg(long)]
    until: Option<u64>,
    /// Cluster worlds: comma-separated fault kinds to disable.
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Cluster worlds: shrink a failing seed to a smaller run that violates the same invariant.
    #[arg(long)]
    shrink: bool,
    /// Enable the named mutant (a deliberately injected bug).
    #[arg(long)]
    mutant: Option<String>,
    /// Report how many seeds it takes to detect each mutant, or each mutant of `--world`.
    #[arg(long, conflicts_with_all = ["seed", "mutant", "keep_going"])]
    mutants: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum WorldKind {
    /// A fixed budget of seeds and time for every randomised world: about ten minutes on two cores.
    All,
    /// Segment replicas on a faulty disk.
    Store,
    /// The Raft log on a faulty disk.
    RaftLog,
    /// One Raft group on several nodes.
    Raft,
    /// Many Raft groups on several nodes with faulty disks.
    Consensus,
    /// Measure the cost of many idle Raft groups on three nodes.
    ConsensusIdle,
    /// Measure a cluster of 100 nodes, 1,024 vnodes and 100,000 topics.
    Scale,
    /// Failure detection on a faulty network.
    Membership,
    /// Measure failure detection among 50 members under packet loss.
    MembershipLoss,
    /// Cluster bootstrap: new nodes discover each other.
    Bootstrap,
    /// One node and its clients.
    Broker,
    /// Retention, orphan collection and scrubbing on one node.
    Maintenance,
    /// A full cluster with a metadata workload.
    Cluster,
    /// A full cluster with producers and readers.
    Records,
    /// A full cluster with producers, readers and consumer groups.
    Groups,
    /// A full cluster in which records expire or lose every replica.
    Loss,
    /// Short three-node scenarios, with each fault injected at every step.
    FaultSweep,
    /// One scripted cluster scenario, selected with `--scenario`.
    Scenario,
}

#[expect(clippy::print_stdout, reason = "command-line output")]
fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = if arguments.mutants {
        mutants::report(&arguments)
    } else {
        select_world(&arguments).and_then(|world| run_world(world, &arguments))
    };
    match outcome {
        Ok(totals) if totals.failures == 0 => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(message) => {
            println!("{message}");
            ExitCode::FAILURE
        }
    }
}

fn select_world(arguments: &Arguments) -> Result<WorldKind, String> {
    match arguments {
        Arguments { world: Some(world), .. } => Ok(*world),
        Arguments { scenario: Some(_), .. } => Ok(WorldKind::Scenario),
        Arguments { mutant: Some(name), .. } => mutants::default_world(name),
        Arguments { seed: Some(_), .. } => Ok(WorldKind::Store),
        _ => Ok(WorldKind::All),
    }
}

fn run_world(world: WorldKind, arguments: &Arguments) -> Result<RunTotals, String> {
    match world {
        WorldKind::All => all_worlds::run(arguments),
        WorldKind::Store => run_store(arguments),
        WorldKind::RaftLog => run_raft_log(arguments),
        WorldKind::Raft => run_raft(arguments),
        WorldKind::Consensus => run_consensus(arguments),
        WorldKind::ConsensusIdle => measure_idle(arguments),
        WorldKind::Scale => measure_scale(arguments),
        WorldKind::Membership => run_membership(arguments),
        WorldKind::MembershipLoss => measure_membership(arguments),
        WorldKind::Bootstrap => run_bootstrap(arguments),
        WorldKind::Broker => run_broker(arguments),
        WorldKind::Maintenance => run_maintenance(arguments),
        WorldKind::Cluster => run_cluster(arguments),
        WorldKind::Records => run_records(arguments, "records", cluster::records::run),
        WorldKind::Groups => run_records(arguments, "groups", cluster::records::run_groups),
        WorldKind::Loss => run_records(arguments, "loss", cluster::records::run_loss),
        WorldKind::FaultSweep => run_records(arguments, "fault-sweep", cluster::records::fault_sweep::run),
        WorldKind::Scenario => {
            find_scenario(arguments).and_then(|scenario| run_records(arguments, "scenario", scenario))
        }
    }
}

/// How many seeds ran, how many failed, and how long it took.
#[derive(Debug, Default)]
struct RunTotals {
    runs: u64,
    failures: u64,
    seconds: f64,
    virtual_hours: f64,
    last_failure: Option<String>,
    /// Suppresses failure messages and the summary line.
    is_quiet: bool,
}

impl RunTotals {
    /// Prints the summary line. `micros` is the virtual time, for worlds with a clock.
    #[expect(clippy::print_stdout, reason = "command-line output")]
    fn print(mut self, world: &str, details: &str, micros: Option<u64>, trace: u64) -> Self {
        if self.is_quiet {
            return self;
        }
        let Self { runs, failures, seconds, .. } = self;
        let hours = micros.map(|micros| {
            let hours = micros as f64 / 3.6e9;
            self.virtual_hours = hours;
            format!("{hours:.1} virtual hours ({:.0}x real time), ", hours * 3600.0 / seconds.max(0.001))
        });
        let hours = hours.unwrap_or_default();
        println!(
            "{world}: {runs} seeds, {details}, {hours}{failures} failures, trace {trace:016x}, {seconds:.1} s"
        );
        self
    }
}

/// Runs the seeds selected on the command line.
#[expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "command-line output and wall-clock timing"
)]
fn run_seeds<F: Display>(arguments: &Arguments, mut run: impl FnMut(u64) -> Result<(), F>) -> RunTotals {
    let (first, count) = arguments.seed.map_or((arguments.from, arguments.seeds), |seed| (seed, 1));
    let started = Instant::now();
    let limit = arguments.seconds.map(Duration::from_secs);
    let mut totals = RunTotals { is_quiet: arguments.mutants, ..RunTotals::default() };
    for seed in first..first.saturating_add(count) {
        if limit.is_some_and(|limit| started.elapsed() >= limit) {
            break;
        }
        totals.runs += 1;
        if let Err(failure) = run(seed) {
            if !totals.is_quiet {
                println!("{failure}");
            }
            totals.last_failure = Some(failure.to_string());
            totals.failures += 1;
            if !arguments.keep_going {
                break;
            }
        }
    }
    totals.seconds = started.elapsed().as_secs_f64();
    totals
}

/// Looks up the mutant named by `--mutant`, if any.
fn find_mutant<B: Copy + std::fmt::Debug>(arguments: &Arguments, all: &[B]) -> Result<Option<B>, String> {
    let Some(name) = &arguments.mutant else { return Ok(None) };
    let found = all.iter().find(|mutant| format!("{mutant:?}") == *name);
    found.copied().map(Some).ok_or_else(|| format!("unknown mutant; expected one of {all:?}"))
}

fn run_store(arguments: &Arguments) -> Result<RunTotals, String> {
    let mutant = find_mutant(arguments, &storage::mutants::Mutant::ALL)?;
    let options = store::Options { mutant, verbose: arguments.seed.is_some() };
    let mut total = store::Summary::default();
    let totals = run_seeds(arguments, |seed| {
        store::run(seed, options).map(|summary| {
            total.cycles += summary.cycles;
            total.replies += summary.replies;
            total.batches_checked += summary.batches_checked;
            total.flips += summary.flips;
            total.trace = total.trace.rotate_left(1) ^ summary.trace;
        })
    });
    let details = format!(
        "{} crash-recover cycles, {} replies checked, {} batches read back, {} bits flipped",
        total.cycles, total.replies, total.batches_checked, total.flips,
    );
    Ok(totals.print("store", &details, None, total.trace))
}

fn run_raft_log(arguments: &Arguments) -> Result<RunTotals, String> {
    find_mutant::<&str>(arguments, &[])?;
    let options = raft_log::Options { verbose: arguments.seed.is_some(), ..Default::default() };
    let mut total = raft_log::Summary::default();
    let totals = run_seeds(arguments, |seed| {
        raft_log::run(seed, options).map(|summary| {
            total.cycles += summary.cycles;
            total.replies += summary.replies;
            total.flips += summary.flips;
            total.damaged += summary.damaged;
            total.digest = total.digest.rotate_left(1) ^ summary.digest;
        })
    });
    let details = format!(
        "{} boots, {} replies checked, {} bits flipped, {} groups found damaged",
        total.cycles, total.replies, total.flips, total.damaged,
    );
    Ok(totals.print("raft-log", &details, None, total.digest))
}

fn run_raft(arguments: &Arguments) -> Result<RunTotals, String> {
    let mutant = find_mutant(arguments, &::raft::mutants::Mutant::ALL)?;
    let options = raft::Options { mutant, verbose: arguments.seed.is_some() };
    let mut total = raft::Summary::default();
    let totals = run_seeds(arguments, |seed| raft::run(seed, options).map(|summary| total.add(summary)));
    let details = format!(
        "{} boots, {} elections, {} proposals acknowledged, {} unknown, {} reads, {} membership changes, \
         {} snapshots installed, {} messages",
        total.boots,
        total.elections,
        total.acknowledged,
        total.unknown,
        total.reads,
        total.changes,
        total.installed,
        total.messages,
    );
    Ok(totals.print("raft", &details, Some(total.micros), total.trace))
}

fn run_consensus(arguments: &Arguments) -> Result<RunTotals, String> {
    let mutant = find_mutant(arguments, &::consensus::mutants::Mutant::ALL)?;
    let options = consensus::Options { mutant, verbose: arguments.seed.is_some() };
    let mut total = consensus::Summary::default();
    let totals = run_seeds(arguments, |seed| consensus::run(seed, options).map(|summary| total.add(summary)));
    let details = format!(
        "{} boots, {} groups ({} may have lost quorum), {} elections, {} proposals acknowledged, {} \
         unknown, {} reads, {} membership changes, {} snapshots installed, {} replicas removed, {} lost, \
         {} nodes replaced, {} bits flipped, {} messages",
        total.boots,
        total.groups,
        total.quorum_at_risk,
        total.elections,
        total.acknowledged,
        total.unknown,
        total.reads,
        total.changes,
        total.installed,
        total.left,
        total.lost,
        total.wiped,
        total.flips,
        total.envelopes,
    );
    Ok(totals.print("consensus", &details, Some(total.micros), total.trace))
}

/// Measures the CPU and network cost of idle Raft groups. `--seeds` sets the number of groups.
#[expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "command-line output and wall-clock timing"
)]
fn measure_idle(arguments: &Arguments) -> Result<RunTotals, String> {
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
    Ok(RunTotals::default())
}

/// Measures the memory use, idle traffic and failover time of a large cluster.
#[expect(clippy::print_stdout, reason = "command-line output")]
fn measure_scale(arguments: &Arguments) -> Result<RunTotals, String> {
    find_mutant::<&str>(arguments, &[])?;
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
    Ok(RunTotals::default())
}

/// Returns the resident set size of this process in bytes, or 0 if it is unavailable.
#[expect(clippy::disallowed_methods, reason = "the runner measures its own memory use")]
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

fn run_membership(arguments: &Arguments) -> Result<RunTotals, String> {
    let mutant = find_mutant(arguments, &::membership::mutants::Mutant::ALL)?;
    let options = membership::Options { mutant, verbose: arguments.seed.is_some() };
    let mut total = membership::Summary::default();
    let totals =
        run_seeds(arguments, |seed| membership::run(seed, options).map(|summary| total.add(summary)));
    let details = format!(
        "{} boots, {} packets, {} attacks, {} status changes, {} false positives, {} incarnation bumps, \
         healed within {:.1} s",
        total.boots,
        total.packets,
        total.attacks,
        total.changes,
        total.false_deaths,
        total.renewals,
        total.heal_micros as f64 / 1e6,
    );
    Ok(totals.print("membership", &details, Some(total.micros), total.trace))
}

#[expect(clippy::print_stdout, reason = "command-line output")]
fn measure_membership(arguments: &Arguments) -> Result<RunTotals, String> {
    find_mutant::<&str>(arguments, &[])?;
    let mut runs_with_false_deaths = 0;
    let RunTotals { runs, seconds, .. } = run_seeds(arguments, |seed| -> Result<(), String> {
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
        Ok(())
    });
    println!("membership-loss: {runs} runs, {runs_with_false_deaths} with a false positive, {seconds:.1} s");
    Ok(RunTotals::default())
}

fn run_bootstrap(arguments: &Arguments) -> Result<RunTotals, String> {
    let mutant = find_mutant(arguments, &::broker::control::bootstrap::Mutant::ALL)?;
    let options = bootstrap::Options { mutant, verbose: arguments.seed.is_some() };
    let mut total = bootstrap::Summary::default();
    let totals = run_seeds(arguments, |seed| bootstrap::run(seed, options).map(|summary| total.add(summary)));
    let details = format!(
        "{} nodes, {} boots, {} crashes before a Raft log existed, {} resumed bootstraps, {} runs with \
         mismatched node lists, {} with a late member, {} clusters, {} connections refused, \
         healed within {:.1} s",
        total.nodes,
        total.boots,
        total.early_crashes,
        total.resumed,
        total.mismatched_lists,
        total.late_members,
        total.clusters,
        total.refused,
        total.heal_micros as f64 / 1e6,
    );
    Ok(totals.print("bootstrap", &details, Some(total.micros), total.trace))
}

fn run_broker(arguments: &Arguments) -> Result<RunTotals, String> {
    let mutant = find_mutant(arguments, &::broker::mutants::Mutant::ALL)?;
    let options = broker::Options { mutant, verbose: arguments.seed.is_some() };
    let mut total = broker::Summary::default();
    let totals = run_seeds(arguments, |seed| broker::run(seed, options).map(|summary| total.add(summary)));
    let details = format!(
        "{} boots, {} replies checked, {} records acknowledged, {} delivered, {} commits, {} splits and \
         merges, {} produces while another range was blocked, {} orphans found, crashes during topic \
         creation {}, segment roll {}, split or merge {} (before the parent was sealed {})",
        total.boots,
        total.replies,
        total.acknowledged,
        total.delivered,
        total.commits,
        total.range_changes,
        total.unblocked_produces,
        total.orphans,
        total.crash_points.in_topic_creation,
        total.crash_points.in_roll,
        total.crash_points.in_split,
        total.crash_points.in_handover,
    );
    Ok(totals.print("broker", &details, Some(total.micros), total.trace))
}

fn run_maintenance(arguments: &Arguments) -> Result<RunTotals, String> {
    let mutant = find_mutant(arguments, &::broker::mutants::Mutant::ALL)?;
    let options = maintenance::Options { mutant, verbose: arguments.seed.is_some() };
    let mut total = maintenance::Summary::default();
    let totals =
        run_seeds(arguments, |seed| maintenance::run(seed, options).map(|summary| total.add(summary)));
    let details = format!(
        "{} boots, {} segments expired, {} orphans removed, {} offsets skipped, {} replicas verified, {} \
         corrupt replicas detected, {} records read",
        total.boots,
        total.expired,
        total.orphans,
        total.skipped,
        total.verified,
        total.corruptions_detected,
        total.read,
    );
    Ok(totals.print("maintenance", &details, Some(total.micros), total.trace))
}

/// Builds the options for a cluster world. These worlds accept both broker and storage mutants.
fn cluster_options(arguments: &Arguments) -> Result<cluster::Options, String> {
    let verbose = arguments.seed.is_some();
    let store_mutant = find_mutant(arguments, &storage::mutants::Mutant::ALL).ok().flatten();
    let mutant =
        if store_mutant.is_some() { None } else { find_mutant(arguments, &::broker::mutants::Mutant::ALL)? };
    let mut scope = cluster::shrink::RunScope::default();
    scope.until = arguments.until.map(|ms| ms.saturating_mul(1000));
    for name in &arguments.without {
        let kinds = cluster::shrink::FaultKind::ALL;
        let kind = kinds.into_iter().find(|kind| kind.to_string() == *name);
        scope = scope.without(
            kind.ok_or_else(|| format!("unknown fault kind; expected one of {kinds:?}, in lower case"))?,
        );
    }
    let verbose = verbose && !arguments.shrink;
    Ok(cluster::Options { mutant, store_mutant, verbose, scope })
}

/// With `--shrink`, prints the arguments of the smallest run found that violates the same invariant. Returns
/// `failure` unchanged.
#[expect(clippy::print_stdout, reason = "command-line output")]
fn shrink_failure(
    arguments: &Arguments,
    options: cluster::Options,
    world: &str,
    failure: cluster::Failure,
    run: fn(u64, cluster::Options) -> Result<cluster::Summary, cluster::Failure>,
) -> cluster::Failure {
    if arguments.shrink
        && let Some((scope, minimal)) = cluster::shrink::shrink(failure.seed, options, run)
    {
        let mutant =
            arguments.mutant.as_ref().map_or_else(String::new, |mutant| format!(" --mutant {mutant}"));
        let scenario = failure.scenario.map_or_else(String::new, |name| format!(" --scenario {name}"));
        println!(
            "shrunk to: --world {world}{scenario} --seed {}{mutant}{scope}\nfailure: {}",
            minimal.seed, minimal.violation
        );
    }
    failure
}

fn run_cluster(arguments: &Arguments) -> Result<RunTotals, String> {
    let options = cluster_options(arguments)?;
    let mut total = cluster::Summary::default();
    let totals = run_seeds(arguments, |seed| {
        let result = cluster::run(seed, options).map(|summary| total.add(summary));
        result.map_err(|failure| shrink_failure(arguments, options, "cluster", failure, cluster::run))
    });
    let details = format!(
        "{} nodes, {} boots, {} power losses, {} partitions, {} dead vnodes, \
         {} elections, {} changes acknowledged, {} \
         unknown, {} refused, {} reads, {} nodes removed, {} wiped, {} ring changes, {} rolling \
         upgrades, {} metadata states compared, {} messages, healed within {:.1} s",
        total.nodes,
        total.boots,
        total.power_losses,
        total.partitions,
        total.dead_vnodes,
        total.elections,
        total.acknowledged,
        total.unknown,
        total.refused,
        total.reads,
        total.removed,
        total.wiped,
        total.ring_changes,
        total.upgrades,
        total.compared,
        total.messages,
        total.heal_micros as f64 / 1e6,
    );
    Ok(totals.print("cluster", &details, Some(total.micros), total.trace))
}

/// Looks up the scenario named by `--scenario`.
fn find_scenario(arguments: &Arguments) -> Result<cluster::Scenario, String> {
    let names = || cluster::SCENARIOS.map(|(name, _)| name).join(", ");
    let requested = arguments
        .scenario
        .as_deref()
        .ok_or_else(|| format!("--scenario is required; expected one of: {}", names()))?;
    let scenario = cluster::SCENARIOS.into_iter().find(|(name, _)| *name == requested);
    scenario
        .map(|(_, run)| run)
        .ok_or_else(|| format!("unknown scenario {requested}; expected one of: {}", names()))
}

fn run_records(
    arguments: &Arguments,
    world: &str,
    run: fn(u64, cluster::Options) -> Result<cluster::Summary, cluster::Failure>,
) -> Result<RunTotals, String> {
    let options = cluster_options(arguments)?;
    let mut total = cluster::Summary::default();
    let totals = run_seeds(arguments, |seed| {
        let result = run(seed, options).map(|summary| total.add(summary));
        result.map_err(|failure| shrink_failure(arguments, options, world, failure, run))
    });
    let details = format!(
        "{} nodes, {} boots, {} power losses, {} partitions, {} dead vnodes, \
         {} records acknowledged, {} unknown, {} \
         refused, {} produce retries, {} refused for expired producer state, {} records required, {} \
         read, {} reads failed, {} delivered to groups ({} redelivered), {} pushes, {} records expired \
         or destroyed, {} commits, {} members left, {} consumer errors, {} disk audits, {} replicas \
         damaged, {} dead volumes, {} hangs, {:?} lasting one-way, partial and full partitions, \
         {} segments with scattered damage, {} large clock jumps, \
         {} automatic splits and merges, {} nodes removed, {} wiped, healed within {:.1} s",
        total.nodes,
        total.boots,
        total.power_losses,
        total.partitions,
        total.dead_vnodes,
        total.records_acknowledged,
        total.records_unknown,
        total.records_refused,
        total.produce_retries,
        total.producer_state_expired,
        total.records_required,
        total.records_read,
        total.reads_failed,
        total.delivered,
        total.redelivered,
        total.pushes,
        total.records_dropped,
        total.commits,
        total.members_left,
        total.consumer_errors,
        total.audits,
        total.damaged,
        total.dead_volumes,
        total.hangs,
        total.lasting_partitions,
        total.scattered_damage,
        total.clock_jumps,
        total.auto_range_changes,
        total.removed,
        total.wiped,
        total.heal_micros as f64 / 1e6,
    );
    Ok(totals.print(world, &details, Some(total.micros), total.trace))
}
