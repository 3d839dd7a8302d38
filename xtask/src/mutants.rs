//! `make mutants`: shows that the simulator detects each deliberate bug in `sim/mutants`.

use std::fs;

use crate::shell::{Result, variable};
use crate::simulator::{PATCHES, Simulator, patch_names};
use crate::stage::{in_parallel, processors};

pub(crate) fn check_all() -> Result {
    let simulator = Simulator::build()?;
    let names: Vec<String> = match variable("ONLY") {
        Some(names) => names.split(',').map(str::to_owned).collect(),
        None => patch_names()?.into_iter().filter(|name| name != "switch").collect(),
    };
    let is_caught = |name: &String| {
        let started = std::time::Instant::now();
        let result = check(&simulator, name);
        let text = result.as_ref().map_or_else(|error| format!("FAILED: {error}"), String::clone);
        println!("{name:36} {:3} s  {text}", started.elapsed().as_secs());
        result.is_ok()
    };
    let caught = in_parallel(&names, processors(), is_caught).into_iter().filter(|caught| *caught).count();
    println!("summary: {caught} of {} mutants caught", names.len());
    if caught == names.len() { Ok(()) } else { Err("not every mutant was caught".into()) }
}

fn check(simulator: &Simulator, name: &str) -> Result<String> {
    let patch = fs::read_to_string(format!("{PATCHES}/{name}.patch"))?;
    let header =
        |key| patch.lines().find_map(|line| line.strip_prefix(key)).ok_or(format!("no `{key}` line"));
    check_world(simulator, name, header("World: ")?, header("Seeds: ")?)
}

/// Finds the first seed that fails with the mutant, which must pass without it.
fn check_world(simulator: &Simulator, name: &str, world: &str, seeds: &str) -> Result<String> {
    let simulate = |mutant: Option<&str>, from, seeds| {
        let mut command = simulator.command();
        command.args(["--world", world, "--from", from, "--seeds", seeds]);
        command.args(mutant.map(|name| format!("--mutant={name}"))).output()
    };
    let mutated = simulate(Some(name), "0", seeds)?;
    if mutated.status.success() {
        return Err(format!("it survives {seeds} seeds of {world}").into());
    }
    // A failure starts with the invariant and ends with the replay command.
    let report = String::from_utf8_lossy(&mutated.stdout);
    let (failure, replay) = report.split_once(" SEED=").ok_or(format!("{}: {report}", mutated.status))?;
    let [invariant, seed] = [failure, replay].map(|text| text.split_whitespace().next().unwrap_or_default());
    if !simulate(None, seed, "1")?.status.success() {
        return Err(format!("seed {seed} of {world} also fails without it").into());
    }
    Ok(format!("{invariant:12} {world}, seed {seed}"))
}
