//! What oracles and tests may look at; nothing here changes the disk.

use std::collections::BTreeMap;

use super::names::{Node, Side};
use super::trace::Trace;
use super::{Counts, Faults, SimDisk};

/// What a name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A directory.
    Dir,
    /// A file of so many bytes.
    File(u64),
}

impl SimDisk {
    /// Every name, `dir/name` for those one level down.
    #[must_use]
    pub fn list(&self, side: Side) -> BTreeMap<String, Found> {
        let found = |node| match node {
            Node::Dir(_) => Found::Dir,
            Node::File(no) => {
                let file = self.machine.files.get(&no).expect("a named file is never swept");
                let bytes = if side == Side::View { file.view() } else { file.platter() };
                Found::File(u64::try_from(bytes.len()).expect("a length fits"))
            }
        };
        self.machine.names.walk(side).into_iter().map(|(name, node)| (name, found(node))).collect()
    }

    /// The bytes of a file, by `name` or `dir/name`; `None` when that side has no such file.
    #[must_use]
    pub fn bytes(&self, path: &str, side: Side) -> Option<&[u8]> {
        let file = self.machine.files.get(&self.machine.names.find(path, side)?)?;
        Some(if side == Side::View { file.view() } else { file.platter() })
    }

    /// A disk that no process has opened yet, with what a power loss now would leave of this one if it lost every
    /// unsynced change; of the names of the root only those that are wanted.
    #[must_use]
    pub fn remains(&self, wanted: impl Fn(&str) -> bool) -> Self {
        let mut left = Self::new(0, Faults::none());
        let names = self.machine.names.remains(wanted);
        for no in names.named() {
            let file = self.machine.files.get(&no).expect("a named file is never swept");
            left.machine.files.entry(no).or_default().replace(file.platter().to_vec());
        }
        left.machine.names = names;
        left
    }

    /// A digest of what the platter holds in a directory, of the files that are wanted: names and bytes.
    #[must_use]
    pub fn digest_of(&self, dir: &str, wanted: impl Fn(&str) -> bool) -> u64 {
        let mut trace = Trace::default();
        for (name, no) in self.machine.names.durable_in(dir).filter(|(name, _)| wanted(name)) {
            trace.add_bytes(name.as_bytes());
            trace.add_bytes(self.machine.files[&no].platter());
        }
        trace.digest()
    }

    /// Whether the process sees a directory of that name.
    #[must_use]
    pub fn has_dir(&self, name: &str) -> bool {
        self.machine.names.has_dir(name)
    }

    /// Files the process has open.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.machine.open_files()
    }

    /// How often the disk did what, since it was made.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.machine.counts
    }

    /// A digest of every step and its result so far: two runs that differ anywhere differ here.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.machine.trace.digest()
    }

    /// Starts to keep one line of text for each step.
    pub fn record_trace(&mut self) {
        self.machine.trace.record_lines();
    }

    /// The lines kept since the last call.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.machine.trace.take_lines()
    }
}
