//! `make mutants`: shows that the simulator detects each deliberate bug in `sim/mutants`.
//!
//! All patches go into one copy of the tree. The variable `MUTANT` enables one of them at run time.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::SIMULATOR;
use crate::shell::{Result, cargo, command, output, run, variable};
use crate::stage::{in_parallel, processors};

const PATCHES: &str = "sim/mutants";

pub(crate) fn check_all(target: &Path) -> Result {
    let mut patches = Vec::new();
    for entry in fs::read_dir(PATCHES)? {
        patches.push(entry?.path());
    }
    patches.sort();
    let simulator = build(&target.join("mutants"), &patches)?;
    let only = variable("ONLY");
    let names: Vec<&str> = match &only {
        Some(names) => names.split(',').collect(),
        None => {
            patches.iter().filter_map(|it| it.file_stem()?.to_str()).filter(|it| *it != "switch").collect()
        }
    };
    let is_caught = |name: &&str| {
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

/// Builds the simulator from a patched copy of the tree, and returns the path of its binary.
fn build(dir: &Path, patches: &[PathBuf]) -> Result<PathBuf> {
    let staging = dir.join("staging");
    let tree = dir.join("tree");
    let listing = output(&mut command("git", "ls-files -z --cached --others --exclude-standard"))?;
    let files: Vec<&Path> = listing.split('\0').map(Path::new).filter(|file| file.is_file()).collect();
    copy_changed(&files, Path::new("."), &staging)?;
    // Inside a repository, git would resolve the paths against its root.
    let mut apply = command("git", "apply --unidiff-zero");
    output(apply.args(patches).current_dir(&staging).env("GIT_CEILING_DIRECTORIES", dir))?;
    // Patching in place would touch every patched crate, and cargo would rebuild all of them on each run.
    copy_changed(&files, &staging, &tree)?;
    remove_deleted(Path::new("."), &tree)?;
    run(cargo(&format!("build {SIMULATOR}")).arg("--target-dir").arg(dir).current_dir(&tree))?;
    Ok(dir.join("sim/malachi-sim"))
}

fn copy_changed(files: &[&Path], from: &Path, to: &Path) -> Result {
    for file in files {
        let bytes = fs::read(from.join(file))?;
        let copy = to.join(file);
        if !fs::read(&copy).is_ok_and(|existing| existing == bytes) {
            fs::create_dir_all(copy.parent().unwrap_or(to))?;
            fs::write(copy, bytes)?;
        }
    }
    Ok(())
}

/// A module that has moved would otherwise exist twice in the copy.
fn remove_deleted(original: &Path, copy: &Path) -> Result {
    for entry in fs::read_dir(copy)? {
        let entry = entry?;
        let original = original.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            remove_deleted(&original, &entry.path())?;
        } else if !original.exists() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn check(simulator: &Path, name: &str) -> Result<String> {
    let patch = fs::read_to_string(format!("{PATCHES}/{name}.patch"))?;
    let header =
        |key| patch.lines().find_map(|line| line.strip_prefix(key)).ok_or(format!("no `{key}` line"));
    check_world(simulator, name, header("World: ")?, header("Seeds: ")?)
}

/// Finds the first seed that fails with the mutant, which must pass without it.
fn check_world(simulator: &Path, name: &str, world: &str, seeds: &str) -> Result<String> {
    let simulate = |mutant, from, seeds| {
        let arguments = ["--world", world, "--from", from, "--seeds", seeds];
        Command::new(simulator).args(arguments).env("MUTANT", mutant).output()
    };
    let mutated = simulate(name, "0", seeds)?;
    if mutated.status.success() {
        return Err(format!("it survives {seeds} seeds of {world}").into());
    }
    // A failure starts with the invariant and ends with the replay command.
    let report = String::from_utf8_lossy(&mutated.stdout);
    let (failure, replay) = report.split_once(" SEED=").ok_or(format!("{}: {report}", mutated.status))?;
    let [invariant, seed] = [failure, replay].map(|text| text.split_whitespace().next().unwrap_or_default());
    if !simulate("", seed, "1")?.status.success() {
        return Err(format!("seed {seed} of {world} also fails without it").into());
    }
    Ok(format!("{invariant:12} {world}, seed {seed}"))
}
