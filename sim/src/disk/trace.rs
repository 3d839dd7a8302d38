//! Records disk activity as a running hash and, optionally, as text.
//!
//! Identical runs have the same hash. It is not a checksum of the stored data.

use storage::disk::scheduler::Failure;
use storage::disk::{Completion, Output, Path, Step};

#[derive(Clone, Debug, Default)]
pub(crate) struct Trace {
    digest: u64,
    lines: Option<Vec<String>>,
    is_disabled: bool,
}

impl Trace {
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// Stops hashing the steps and their data.
    pub(crate) fn disable(&mut self) {
        self.is_disabled = true;
    }

    pub(crate) fn record_lines(&mut self) {
        self.lines.get_or_insert_default();
    }

    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        self.lines.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Mixes in a number.
    pub(crate) fn add(&mut self, word: u64) {
        self.digest = types::Rng::new(self.digest.rotate_left(23) ^ word).u64();
    }

    /// Mixes in a byte slice and its length.
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        self.add(u64::try_from(bytes.len()).expect("a length fits"));
        let (chunks, rest) = bytes.as_chunks::<8>();
        let mut sum = 0u64;
        for chunk in chunks {
            let word = u64::from_le_bytes(*chunk);
            sum = (sum.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95);
        }
        for byte in rest {
            sum = (sum.rotate_left(5) ^ u64::from(*byte)).wrapping_mul(0x517c_c1b7_2722_0a95);
        }
        self.add(sum);
    }

    /// Appends a line if text recording is on.
    pub(crate) fn line(&mut self, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            lines.push(line());
        }
    }

    /// Mixes in one step and its result.
    pub(crate) fn add_step(&mut self, step: &Step, result: &Result<Output, Failure>) {
        if self.is_disabled {
            return;
        }
        self.add_operation(step);
        match result {
            Ok(Output::Done) => self.add(0),
            Ok(Output::Length(len)) => self.add(*len ^ 1 << 60),
            Ok(Output::Data(data)) => self.add_bytes(data),
            Ok(Output::Frames(data)) => self.add_bytes(data),
            Ok(Output::Entries(entries)) => {
                for entry in entries {
                    self.add_bytes(entry.name.as_bytes());
                    self.add(u64::from(entry.is_dir));
                }
            }
            Err(failure) => {
                self.add(1 << 61);
                self.add_bytes(failure.kind.to_string().as_bytes());
            }
        }
        self.line(|| format!("{step:?} -> {}", describe_result(result)));
    }

    pub(crate) fn add_completion(&mut self, Completion { job, result, .. }: &Completion) {
        self.add(job.0);
        self.line(|| format!("{job:?} completed: {:?}", result.as_ref().map(drop)));
    }

    fn add_operation(&mut self, step: &Step) {
        match step {
            Step::CreateDir(name) => self.add_named(1, &[name.as_str()]),
            Step::RemoveDir(name) => self.add_named(2, &[name.as_str()]),
            Step::SyncDir(dir) => self.add_named(3, &[dir.as_ref().map_or("", |name| name.as_str())]),
            Step::Open { file, path } => self.add_path(4 ^ file.0 << 8, &[path]),
            Step::Create { file, path } => self.add_path(5 ^ file.0 << 8, &[path]),
            Step::Close(file) => self.add(6 ^ file.0 << 8),
            Step::Write { .. } | Step::Zero { .. } => unreachable!("writes are traced per call"),
            Step::Sync(file) => self.add(9 ^ file.0 << 8),
            Step::Allocate { file, len } => {
                self.add(8 ^ file.0 << 8);
                self.add(*len);
            }
            Step::Truncate { file, len } => {
                self.add(10 ^ file.0 << 8);
                self.add(*len);
            }
            Step::Rename { from, to } => self.add_path(11, &[from, to]),
            Step::Remove(path) => self.add_path(12, &[path]),
            Step::ReadFrames { .. } => unreachable!("the scheduler makes it a plain read"),
            Step::Read { file, at, len } => {
                self.add(13 ^ file.0 << 8);
                self.add(*at);
                self.add(u64::try_from(*len).expect("a length fits"));
            }
            Step::List(dir) => self.add_named(14, &[dir.as_ref().map_or("", |name| name.as_str())]),
        }
    }

    fn add_named(&mut self, tag: u64, names: &[&str]) {
        self.add(tag);
        names.iter().for_each(|name| self.add_bytes(name.as_bytes()));
    }

    fn add_path(&mut self, tag: u64, paths: &[&Path]) {
        self.add(tag);
        for path in paths {
            self.add_bytes(path.dir.as_ref().map_or("", |name| name.as_str()).as_bytes());
            self.add_bytes(path.name.as_str().as_bytes());
        }
    }
}

/// Formats a result without its payload.
fn describe_result(result: &Result<Output, Failure>) -> String {
    match result {
        Ok(Output::Data(data)) => format!("{} bytes", data.len()),
        Ok(Output::Frames(data)) => format!("{} bytes", data.len()),
        Ok(output) => format!("{output:?}"),
        Err(failure) => format!("{}: {}", failure.kind, failure.detail),
    }
}
