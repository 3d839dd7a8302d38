//! Reads producer input from a file or standard input.
//!
//! A dedicated thread does the reading, so that a slow terminal or disk never blocks the runtime. Its
//! read-ahead is bounded.

pub(crate) mod batcher;
pub(crate) mod sample;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;

const CHUNK_BYTES: usize = 512 * 1024;
const CHUNKS_AHEAD: usize = 4;

/// Starts reading a file; `-` is standard input.
pub(crate) fn open(path: &Path) -> io::Result<mpsc::Receiver<io::Result<Bytes>>> {
    if path == Path::new("-") { Ok(read(io::stdin())) } else { Ok(read(File::open(path)?)) }
}

fn read(mut source: impl Read + Send + 'static) -> mpsc::Receiver<io::Result<Bytes>> {
    let (chunks, receiver) = mpsc::channel(CHUNKS_AHEAD);
    // Not `spawn_blocking`: runtime shutdown would wait for a blocked terminal read.
    std::thread::spawn(move || {
        let mut buffer = BytesMut::new();
        loop {
            buffer.resize(CHUNK_BYTES, 0);
            let chunk = match source.read(&mut buffer) {
                Ok(0) => return,
                Ok(len) => Ok(buffer.split_to(len).freeze()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => Err(error),
            };
            let failed = chunk.is_err();
            if chunks.blocking_send(chunk).is_err() || failed {
                return;
            }
        }
    });
    receiver
}
