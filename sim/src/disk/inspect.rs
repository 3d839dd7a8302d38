//! Read-only access to the simulated disk for checkers and tests.

use types::collections::SortedMap;

use super::namespace::{Inode, Layer};
use super::trace::Trace;
use super::{Counts, Faults, SimDisk};

/// The type of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    Dir,
    /// A file, with its length in bytes.
    File(u64),
}

impl SimDisk {
    /// The space that the entries in the page cache take. Excludes open files without a name.
    #[must_use]
    pub fn listed_bytes(&self) -> u64 {
        let bytes = |kind: &EntryKind| match kind {
            EntryKind::Dir => 0,
            EntryKind::File(bytes) => *bytes,
        };
        self.list(Layer::Cached).values().map(|kind| bytes(kind) + super::INODE_BYTES).sum()
    }

    /// Lists every entry, as `name` or `dir/name`.
    #[must_use]
    pub fn list(&self, layer: Layer) -> SortedMap<String, EntryKind> {
        let kind_of = |node| match node {
            Inode::Dir(_) => EntryKind::Dir,
            Inode::File(inode) => {
                let file = self.volume.files.get(&inode).expect("a linked file is never freed");
                let bytes = if layer == Layer::Cached { file.cached() } else { file.durable() };
                EntryKind::File(u64::try_from(bytes.len()).expect("a length fits"))
            }
        };
        self.volume.namespace.list_all(layer).into_iter().map(|(name, node)| (name, kind_of(node))).collect()
    }

    /// The contents of the file at `name` or `dir/name`, or `None` if it does not exist in `layer`.
    #[must_use]
    pub fn bytes(&self, path: &str, layer: Layer) -> Option<&[u8]> {
        let file = self.volume.files.get(&self.volume.namespace.find(path, layer)?)?;
        Some(if layer == Layer::Cached { file.cached() } else { file.durable() })
    }

    /// Returns a new, unopened disk that holds only this disk's durable state, limited to the root entries
    /// that pass `filter`.
    #[must_use]
    pub fn durable_snapshot(&self, filter: impl Fn(&str) -> bool) -> Self {
        // A snapshot is only inspected, so it needs neither the metadata thread nor a trace.
        let mut snapshot = Self::new(0, Faults::none()).in_order();
        snapshot.volume.trace.disable();
        let namespace = self.volume.namespace.durable_snapshot(filter);
        for inode in namespace.durable_files() {
            let file = self.volume.files.get(&inode).expect("a linked file is never freed");
            snapshot.volume.files.entry(inode).or_default().replace(file.durable().to_vec());
        }
        snapshot.volume.namespace = namespace;
        snapshot
    }

    /// Hashes the names and durable contents of the files in `dir` that pass `filter`.
    #[must_use]
    pub fn digest_of(&self, dir: &str, filter: impl Fn(&str) -> bool) -> u64 {
        let mut trace = Trace::default();
        for (name, inode) in self.volume.namespace.durable_in(dir).filter(|(name, _)| filter(name)) {
            trace.add_bytes(name.as_bytes());
            trace.add(self.volume.files[&inode].durable_digest());
        }
        trace.digest()
    }

    /// Whether the process can see a directory called `name`.
    #[must_use]
    pub fn has_dir(&self, name: &str) -> bool {
        self.volume.namespace.has_dir(name)
    }

    /// The number of open files.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.volume.open_files()
    }

    /// Operation counts since the disk was created.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.volume.counts
    }

    /// A hash of every step and result so far, used to detect runs that diverge.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.volume.trace.digest()
    }

    /// Starts recording one line of text per step.
    pub fn record_trace(&mut self) {
        self.volume.trace.record_lines();
    }

    /// Takes the lines recorded since the last call.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.volume.trace.take_lines()
    }
}
