//! The format marker of a data directory, `malachi.format`:
//!
//! ```text
//! format=4
//! written_by=0.4.1
//! requires=0.4.0
//! ```
//!
//! `requires` is the oldest release that reads the format. The owning node's id is in `malachi.node`, which is
//! written first and means nothing without a marker.

use std::path::{Path, PathBuf};

use broker::{Build, MachineVersion};
use types::NodeId;

use super::{FatalError, MARKER, atomic_file, cluster_id_file};

pub(crate) const NODE_FILE: &str = "malachi.node";
/// Format 1 had no `format=` line.
const FORMAT_1_PREFIX: &str = "malachi 1\n";

/// The markers of a running node's usable directories.
#[derive(Clone, Debug)]
pub(crate) struct Markers {
    pub(super) dirs: Vec<PathBuf>,
    pub(super) node: NodeId,
    pub(super) build: Build,
}

impl Markers {
    /// Durably raises both markers to at least `format`. The error names the file.
    pub(crate) fn raise(&self, format: u16) -> Result<(), FatalError> {
        for dir in &self.dirs {
            if check(dir, self.build)? < Some(format) {
                write(dir, self.node, format, self.build)?;
            }
        }
        tracing::info!(format, requires = requires(format, self.build), "on-disk format raised");
        Ok(())
    }
}

/// Returns the directory's format, or `None` without a marker. Fails unless `build` can open the directory.
pub(super) fn check(dir: &Path, build: Build) -> Result<Option<u16>, FatalError> {
    if is_too_old(dir) {
        return Err(FatalError::UnsafeData(too_old(dir)));
    }
    let path = dir.join(MARKER);
    let Some(text) = read(&path)? else { return Ok(None) };
    let (format, written_by, requires) = parse(&text).ok_or_else(|| unparsable(&path))?;
    if format > build.format() {
        return Err(FatalError::UnsafeData(format!(
            "{} has format {format}, written by release {written_by}, but release {} reads formats up to {}; \
             start release {requires} or newer",
            path.display(),
            build.release,
            build.format()
        )));
    }
    // Checked last, because a newer format may add lines.
    if text.lines().count() != 3 {
        return Err(unparsable(&path));
    }
    Ok(Some(format))
}

/// Whether the directory has a format below [`Build::FORMAT_MIN`]. The cluster id file tells even if the marker was
/// lost or edited.
pub(crate) fn is_too_old(dir: &Path) -> bool {
    let text = read(&dir.join(MARKER)).ok().flatten().unwrap_or_default();
    text.starts_with(FORMAT_1_PREFIX)
        || parse(&text).is_some_and(|(format, ..)| format < Build::FORMAT_MIN)
        || cluster_id_file::is_too_old(dir)
}

pub(crate) fn too_old(dir: &Path) -> String {
    format!("the data directory {} {}", dir.display(), types::TOO_OLD)
}

/// The node that owns a directory which has passed [`check`], or `None` without a marker.
pub(super) fn owner(dir: &Path) -> Result<Option<NodeId>, FatalError> {
    if read(&dir.join(MARKER))?.is_none() {
        return Ok(None);
    }
    let path = dir.join(NODE_FILE);
    let node = read(&path)?.as_deref().and_then(parse_node);
    node.map(Some).ok_or_else(|| {
        FatalError::UnsafeData(format!(
            "{} is missing or holds no node id; copy it from this node's other data directory, or \
             write into it the `node` of the last `starting` line in the node's log",
            path.display()
        ))
    })
}

pub(super) fn write(dir: &Path, node: NodeId, format: u16, build: Build) -> Result<(), FatalError> {
    let replace = |name: &str, text: String| {
        atomic_file::replace(dir, name, text.as_bytes()).map_err(|error| {
            FatalError::UnsafeData(format!(
                "cannot write {}: {error}; check free space and permissions",
                dir.join(name).display()
            ))
        })
    };
    replace(NODE_FILE, format!("{node}\n"))?;
    replace(MARKER, encode(format, build))
}

fn encode(format: u16, build: Build) -> String {
    format!("format={format}\nwritten_by={}\nrequires={}\n", build.release, requires(format, build))
}

/// The error for a `dir` that has lost its marker, while the node's `other` directory has one.
pub(super) fn missing(dir: &Path, other: &Path) -> FatalError {
    FatalError::UnsafeData(format!(
        "{} is missing; keep the data, check that both directories belong to this node, and restore the file \
         with `cp -p {} {}`",
        dir.join(MARKER).display(),
        quoted_marker(other),
        quoted_marker(dir)
    ))
}

/// The error for a Raft log without a marker in either directory. Enabled flags raise the new marker again.
pub(super) fn both_missing(raft_dir: &Path) -> FatalError {
    FatalError::UnsafeData(format!(
        "{MARKER} is missing from both data directories; keep the data, and unless another release has run on \
         it, restore one file with `printf '{}' > {}` as the broker's user, and start again",
        encode(Build::FORMAT_MIN, Build::CURRENT).escape_default(),
        quoted_marker(raft_dir)
    ))
}

/// The marker's path as one word of a shell command, in any working directory.
fn quoted_marker(dir: &Path) -> String {
    let path = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()).join(MARKER);
    types::text::quote(path.display())
}

fn requires(format: u16, build: Build) -> &'static str {
    build.floor(MachineVersion::FIRST, format).unwrap_or(build.release)
}

fn parse(text: &str) -> Option<(u16, &str, &str)> {
    let mut lines = text.lines();
    let is_word = |value: &&str| !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic());
    let mut value = |key: &str| lines.next()?.strip_prefix(key).filter(is_word);
    Some((value("format=")?.parse().ok()?, value("written_by=")?, value("requires=")?))
}

fn parse_node(text: &str) -> Option<NodeId> {
    let digits = Some(text.trim_end()).filter(|digits| digits.len() == 32)?;
    u128::from_str_radix(digits, 16).ok().map(NodeId)
}

fn read(path: &Path) -> Result<Option<String>, FatalError> {
    match atomic_file::read(path) {
        Ok(bytes) => Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) => Err(FatalError::UnsafeData(format!("cannot read {}: {error}", path.display()))),
    }
}

fn unparsable(path: &Path) -> FatalError {
    FatalError::UnsafeData(format!(
        "{} is not a valid marker file; rename it, and the next start will say how to restore it",
        path.display()
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn raising_keeps_the_owner_and_shuts_out_older_releases() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let paths = dirs.each_ref().map(|dir| dir.path().to_owned());
        let markers = Markers { dirs: paths.to_vec(), node: NodeId(7), build: Build::CANARY };
        for dir in &paths {
            write(dir, NodeId(7), 4, Build::CANARY).unwrap();
            assert_eq!((check(dir, Build::CURRENT), owner(dir)), (Ok(Some(4)), Ok(Some(NodeId(7)))));
        }
        let text = || std::fs::read_to_string(paths[0].join(MARKER)).unwrap();
        markers.raise(4).unwrap();
        assert_eq!(text(), format!("format=4\nwritten_by={}\nrequires=0.4.0\n", Build::CANARY.release));
        markers.raise(Build::CANARY.format()).unwrap();
        markers.raise(4).unwrap();
        for dir in &paths {
            assert_eq!(owner(dir), Ok(Some(NodeId(7))));
            let line = check(dir, Build::CURRENT).unwrap_err().to_string();
            assert!(line.ends_with(&format!("start release {} or newer", Build::CANARY.release)), "{line}");
        }
    }

    #[test]
    fn every_older_format_gets_the_same_refusal() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = Err(FatalError::UnsafeData(too_old(dir.path())));
        for older in [
            "malachi 1\nnode 00000000000000000000000000000007\n",
            "format=2\nwritten_by=a\nrequires=a\n",
            "format=3\nwritten_by=a\nrequires=a\n",
        ] {
            std::fs::write(dir.path().join(MARKER), older).unwrap();
            assert_eq!(check(dir.path(), Build::CURRENT), refusal, "{older:?}");
        }
        let cluster = "malachi cluster 1\nid 0123456789abcdef0123456789abcdef\nformed begun\ncrc 4b856146\n";
        std::fs::write(dir.path().join(cluster_id_file::FILE), cluster).unwrap();
        write(dir.path(), NodeId(7), Build::FORMAT_MIN, Build::CURRENT).unwrap();
        assert_eq!(check(dir.path(), Build::CURRENT), refusal, "with an edited marker");
        std::fs::remove_file(dir.path().join(MARKER)).unwrap();
        assert_eq!(check(dir.path(), Build::CURRENT), refusal, "without a marker");
    }

    #[test]
    fn malformed_marker_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for garbage in [
            "",
            "\0\0",
            "format=4\n",
            "format=x\nwritten_by=a\nrequires=a\n",
            "format=4\nwritten_by=a\nrequires=\n",
            "format=4\nwritten_by=a\nrequires=a\nformat=3\n",
        ] {
            std::fs::write(dir.path().join(MARKER), garbage).unwrap();
            assert_eq!(
                check(dir.path(), Build::CURRENT),
                Err(unparsable(&dir.path().join(MARKER))),
                "{garbage:?}"
            );
        }
    }
}
