//! Reads producer input from a file or standard input.
//!
//! A dedicated thread does the reading, so that a slow terminal or disk never blocks the runtime. Its
//! read-ahead is bounded, and it passes on every byte that it has read, even after a signal.

pub(crate) mod batcher;
pub(crate) mod placement;
pub(crate) mod sample;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::mpsc;

use crate::interrupt::Interrupt;

const CHUNK_BYTES: usize = 128 * 1024;
const CHUNKS_AHEAD: usize = 32;
/// How soon an idle reader notices a signal.
const SIGNAL_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// The input, in the pieces in which it arrived.
pub(crate) type Chunks = mpsc::Receiver<io::Result<Bytes>>;

/// Standard input as text. All readers share one decoder, because more may follow a password.
pub(crate) fn stdin_text() -> MutexGuard<'static, Box<dyn BufRead + Send>> {
    static TEXT: LazyLock<Mutex<Box<dyn BufRead + Send>>> =
        LazyLock::new(|| Mutex::new(Box::new(BufReader::new(types::text::reader(io::stdin())))));
    TEXT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens a file, or standard input for `None`.
pub(crate) fn open(path: Option<&Path>) -> io::Result<File> {
    path.map_or_else(|| Ok(io::stdin().as_fd().try_clone_to_owned()?.into()), File::open)
}

/// Reads to the end of `file`, as text unless it `is_raw`.
pub(crate) fn read(file: File, is_raw: bool, interrupt: Interrupt) -> Chunks {
    let (chunks, receiver) = mpsc::channel(CHUNKS_AHEAD);
    // Not `spawn_blocking`: runtime shutdown would wait for a blocked read.
    std::thread::spawn(move || {
        let input = Interruptible { file, interrupt, bytes_left: None };
        if let Err(error) = forward(input, is_raw, |chunk| chunks.blocking_send(Ok(chunk)).is_ok()) {
            let _ = chunks.blocking_send(Err(error));
        }
    });
    receiver
}

/// Passes chunks to `send` for as long as it returns `true`.
fn forward(input: Interruptible, is_raw: bool, send: impl Fn(Bytes) -> bool) -> io::Result<()> {
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
    // The decoder would change nothing, but hold back a first line of less than three bytes and cut a longer one.
    let starts_with_ascii = input.fill_buf()?.first().is_none_or(u8::is_ascii);
    let mut input: Box<dyn Read> =
        if is_raw || starts_with_ascii { Box::new(input) } else { Box::new(types::text::reader(input)) };
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let len = input.read(&mut buffer)?;
        if len == 0 || !send(Bytes::copy_from_slice(&buffer[..len])) {
            return Ok(());
        }
    }
}

/// A file that ends at a signal, after what is already waiting in a pipe or terminal.
struct Interruptible {
    file: File,
    interrupt: Interrupt,
    /// Set once the end is known. A terminal would wait again after it.
    bytes_left: Option<u64>,
}

impl Read for Interruptible {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.bytes_left.is_none() && !self.interrupt.is_set() {
            match poll(&mut [PollFd::new(&self.file, PollFlags::IN)], Some(&SIGNAL_CHECK_INTERVAL)) {
                Ok(0) | Err(rustix::io::Errno::INTR) => continue,
                ready => ready?,
            };
            match self.file.read(buffer) {
                Ok(0) => self.bytes_left = Some(0),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
        let bytes_left = match self.bytes_left {
            Some(bytes) => bytes,
            None if self.file.metadata()?.is_file() => 0,
            None => rustix::io::ioctl_fionread(&self.file).unwrap_or(0),
        };
        let len = (&self.file).take(bytes_left).read(buffer)?;
        self.bytes_left = Some(bytes_left - len as u64);
        Ok(len)
    }
}
