//! Reads producer input from a file or standard input.
//!
//! A dedicated thread does the reading, so that a slow terminal or disk never blocks the runtime. Its
//! read-ahead is bounded, and it passes on every byte that it has read, even after a signal.

pub(crate) mod batcher;
pub(crate) mod sample;

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::Path;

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

/// Opens a file, or standard input for `None`.
pub(crate) fn open(path: Option<&Path>) -> io::Result<File> {
    path.map_or_else(|| Ok(io::stdin().as_fd().try_clone_to_owned()?.into()), File::open)
}

/// Reads to the end of `file`. After a signal, reads only what is already waiting in a pipe or terminal.
pub(crate) fn read(file: File, interrupt: Interrupt) -> Chunks {
    let (chunks, receiver) = mpsc::channel(CHUNKS_AHEAD);
    // Not `spawn_blocking`: runtime shutdown would wait for a blocked read.
    std::thread::spawn(move || {
        if let Err(error) = forward(&file, &interrupt, |chunk| chunks.blocking_send(Ok(chunk)).is_ok()) {
            let _ = chunks.blocking_send(Err(error));
        }
    });
    receiver
}

/// Passes chunks to `send` for as long as it returns `true`.
fn forward(mut file: &File, interrupt: &Interrupt, send: impl Fn(Bytes) -> bool) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    while !interrupt.is_set() {
        match poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&SIGNAL_CHECK_INTERVAL)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => continue,
            ready => ready?,
        };
        match file.read(&mut buffer) {
            Ok(len) if len > 0 && send(Bytes::copy_from_slice(&buffer[..len])) => {}
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    if !file.metadata()?.is_file() {
        buffer.clear();
        file.take(rustix::io::ioctl_fionread(file).unwrap_or(0)).read_to_end(&mut buffer)?;
        send(buffer.into());
    }
    Ok(())
}
