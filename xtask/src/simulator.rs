//! The optimised build of the simulator, which `make test-sim`, `make sim`, `make mutants` and `make certify` share.
//!
//! It is built from a copy of the tree that has every patch in `sim/mutants`. A patch does nothing unless the
//! option `--mutant` names it. Every line of the copy keeps its number, so a panic names its place in the real tree.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell::{Result, cargo, command};
use crate::{harness, line_numbers, sources, target_dir};

pub(crate) const PATCHES: &str = "sim/mutants";

pub(crate) struct Simulator {
    binary: PathBuf,
    /// Cargo's messages, for [`harness::binaries`].
    pub(crate) messages: String,
}

impl Simulator {
    /// Builds the program together with its tests. Without them, cargo would resolve other features, and compile
    /// the broker again.
    pub(crate) fn build() -> Result<Self> {
        let dir = Path::new(&target_dir()?).join("simulator");
        fs::create_dir_all(&dir)?;
        // Another task may be rewriting the copies.
        let lock = File::create(dir.join("lock"))?;
        lock.lock()?;

        let files = sources::files()?;
        let staging = dir.join("staging");
        copy_changed(&files, Path::new("."), &staging)?;
        apply_patches(&staging)?;
        // Patching in place would touch every patched crate, and cargo would rebuild all of them on each run.
        let tree = dir.join("tree");
        copy_changed(&files, &staging, &tree)?;
        remove_deleted(Path::new("."), &tree)?;

        let mut build = cargo("test --no-run --locked --profile sim -p malachi-sim");
        let messages = harness::build(build.arg("--target-dir").arg(&dir).current_dir(&tree))?;
        Ok(Self { binary: dir.join("sim/malachi-sim"), messages })
    }

    pub(crate) fn command(&self) -> Command {
        Command::new(&self.binary)
    }
}

/// The name of every patch, sorted.
pub(crate) fn patch_names() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(PATCHES)? {
        let file_name = entry?.file_name();
        names.extend(file_name.to_string_lossy().strip_suffix(".patch").map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

fn apply_patches(copy: &Path) -> Result {
    let mut patched = BTreeSet::new();
    let mut stale = Vec::new();
    for name in patch_names()? {
        let patch = format!("{PATCHES}/{name}.patch");
        let mut git = command("git", "apply --unidiff-zero");
        // Inside a repository, git would resolve the paths against its root.
        git.env("GIT_CEILING_DIRECTORIES", copy.parent().unwrap_or(copy));
        let applied = git.arg(&patch).current_dir(copy).output()?;
        if applied.status.success() {
            let text = fs::read_to_string(&patch)?;
            patched.extend(text.lines().filter_map(|line| line.strip_prefix("+++ b/")).map(PathBuf::from));
        } else {
            let errors = String::from_utf8_lossy(&applied.stderr);
            let cause = errors.lines().find_map(|line| line.strip_prefix("error: "));
            stale.push(format!("\n  {patch}: {}", cause.unwrap_or("git gave no cause")));
        }
    }
    if !stale.is_empty() {
        let stale = stale.concat();
        return Err(format!("update these mutants, whose patches no longer fit the code:{stale}").into());
    }
    for file in patched {
        line_numbers::restore(&file, &copy.join(&file))?;
    }
    Ok(())
}

fn copy_changed(files: &[PathBuf], from: &Path, to: &Path) -> Result {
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

/// A module that has moved would otherwise exist twice in the copy. Cargo takes even an empty directory for a crate.
fn remove_deleted(original: &Path, copy: &Path) -> Result {
    for entry in fs::read_dir(copy)? {
        let entry = entry?;
        let original = original.join(entry.file_name());
        match (entry.file_type()?.is_dir(), original.exists()) {
            (true, true) => remove_deleted(&original, &entry.path())?,
            (true, false) => fs::remove_dir_all(entry.path())?,
            (false, true) => {}
            (false, false) => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}
