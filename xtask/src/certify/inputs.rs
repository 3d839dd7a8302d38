//! What a stage of `make certify` depends on: the tree, divided into areas that each have a hash, and the compiler.
//!
//! A stage names the areas that it does *not* depend on. A file that no rule knows is in the area [`OTHER`], on which
//! every stage depends. So a new directory causes runs that may not be needed, and never hides one that is.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::SystemTime;

use super::record::RECORD;
use crate::shell::{Result, check_status, command, output};
use crate::sources;

/// No program that a stage runs has a document compiled in, and no drill reads one. `tidy` checks the first.
const DOCUMENTS: &str = "documents";
/// The root's manifests, the Makefile, and whatever is new.
const OTHER: &str = "other";
/// Each path, and the area of the files under it. The first match counts.
const AREAS: [(&str, &str); 20] = [
    ("docs", DOCUMENTS),
    ("core", "core"),
    ("edge/client", "client"),
    ("edge", "edge"),
    // The CLI's load test uses it.
    ("bench/load", "edge"),
    ("sim", "sim"),
    ("xtask", "xtask"),
    ("compat/passed", "unused"),
    // The Kafka drill installs its clients with it.
    ("compat", "compat"),
    // A drill neither builds nor opens the console.
    ("console", "unused"),
    ("bench", "unused"),
    ("deploy", "unused"),
    ("examples", "unused"),
    ("fuzz", "unused"),
    ("tidy", "unused"),
    (".ci", "unused"),
    (".github", "unused"),
    (".dockerignore", "unused"),
    ("Dockerfile", "unused"),
    ("deny.toml", "unused"),
];
/// The areas that the simulator does not depend on.
pub(super) const APART_FROM_SIMULATOR: &[&str] = &[DOCUMENTS, "unused", "edge", "compat"];
/// The areas that the drills do not depend on.
pub(super) const APART_FROM_DRILLS: &[&str] = &[DOCUMENTS, "unused", "sim"];
/// 48 bits, which accidents do not match.
const HASH_DIGITS: usize = 12;

/// The inputs of a stage at one moment.
#[derive(PartialEq)]
pub(super) struct Inputs {
    /// The hash of each area, and the version of `rustc`.
    pub(super) hashes: BTreeMap<String, String>,
    /// Reveals an edit that was undone again while the stage ran.
    last_modified: SystemTime,
}

impl Inputs {
    pub(super) fn read(ignored_areas: &[&str]) -> Result<Self> {
        let mut areas: BTreeMap<&str, Vec<PathBuf>> = BTreeMap::new();
        let mut last_modified = SystemTime::UNIX_EPOCH;
        for file in sources::files()? {
            if let Some(area) = input_area(&file, ignored_areas) {
                last_modified = last_modified.max(file.metadata()?.modified()?);
                areas.entry(area).or_default().push(file);
            }
        }
        let mut hashes = BTreeMap::new();
        for (area, files) in areas {
            hashes.insert(area.to_owned(), hash_files(&files)?);
        }
        let compiler = output(&mut command("rustc", "--version"))?;
        let version = compiler.split(' ').nth(1).ok_or("rustc reported no version")?;
        hashes.insert("rustc".to_owned(), version.to_owned());
        Ok(Self { hashes, last_modified })
    }
}

/// The area of `file`, or `None` if it is no input of a stage with these `ignored_areas`.
pub(super) fn input_area(file: &Path, ignored_areas: &[&str]) -> Option<&'static str> {
    if file == Path::new(RECORD) {
        return None;
    }
    let area = if file.extension().is_some_and(|extension| extension == "md") {
        DOCUMENTS
    } else {
        AREAS.iter().find(|(path, _)| file.starts_with(path)).map_or(OTHER, |(_, area)| area)
    };
    (!ignored_areas.contains(&area)).then_some(area)
}

/// Hashes the names and contents of `files`.
fn hash_files(files: &[PathBuf]) -> Result<String> {
    let hashes = output(command("git", "hash-object --no-filters --").args(files))?;
    let mut listing = String::new();
    for (file, hash) in files.iter().zip(hashes.lines()) {
        writeln!(listing, "{hash} {}", file.display())?;
    }
    let mut git = command("git", "hash-object --stdin");
    let mut child = git.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdin.take().ok_or("git has no stdin")?.write_all(listing.as_bytes())?;
    let finished = child.wait_with_output()?;
    check_status(&git, finished.status)?;
    Ok(String::from_utf8(finished.stdout)?.chars().take(HASH_DIGITS).collect())
}
