//! A server that stores nothing: every batch is answered by one byte. What it does is what the sockets, this machine
//! and the load itself allow.

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{Buffers, Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::{Records, VALUE_BYTES_MAX};

/// Longest batch.
const BATCH_BYTES_MAX: usize = 16 * VALUE_BYTES_MAX;
/// Room made for one read.
const READ_BYTES: usize = 256 * 1024;

/// A connection to it.
#[derive(Debug)]
pub(crate) struct Echo {
    buffers: Buffers,
    is_open: bool,
    answers: u64,
}

impl Echo {
    pub(crate) fn new(_role: Role) -> Self {
        Self { buffers: Buffers::default(), is_open: false, answers: 0 }
    }
}

impl Session for Echo {
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        self.buffers.both()
    }

    fn open(&mut self) {
        self.buffers.outgoing.put_u32(0);
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn make(&mut self, _log: Log) {}

    fn append(&mut self, _log: Log, records: &Records) {
        let bytes = records.bytes * records.count as usize;
        self.buffers.outgoing.put_u32(u32::try_from(bytes).expect("a batch is small"));
        (0..records.count).for_each(|index| records.put(index, &mut self.buffers.outgoing));
    }

    fn read(&mut self, _log: Log) {}

    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        let mut count = self.buffers.incoming.split().len() as u64;
        if count > 0 && !self.is_open {
            self.is_open = true;
            count -= 1;
        }
        (self.answers..self.answers + count).for_each(|batch| sink.acknowledged(batch));
        self.answers += count;
        Ok(())
    }
}

/// Answers whoever connects to the port, until the process ends.
pub(crate) async fn serve(port: u16) -> std::io::Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(answer(stream));
    }
}

async fn answer(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut incoming = BytesMut::new();
    loop {
        incoming.reserve(READ_BYTES);
        if stream.read_buf(&mut incoming).await? == 0 {
            return Ok(());
        }
        let Some(count) = take_batches(&mut incoming) else { return Ok(()) };
        stream.write_all(&vec![0; count]).await?;
    }
}

/// Takes whole batches off the front; gives how many, `None` when one is too long.
fn take_batches(incoming: &mut BytesMut) -> Option<usize> {
    let mut count = 0;
    while let Some((size, rest)) = incoming.split_first_chunk() {
        let size = u32::from_be_bytes(*size) as usize;
        if size > BATCH_BYTES_MAX {
            return None;
        }
        if rest.len() < size {
            break;
        }
        incoming.advance(4 + size);
        count += 1;
    }
    Some(count)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::testing::Kept;
    use super::*;

    #[test]
    fn each_batch_is_answered_by_a_byte() {
        let mut session = Echo::new(Role::Append);
        session.open();
        let records = Records { connection: 0, first: 0, count: 3, bytes: 100 };
        session.append(Log::FIRST, &records);
        session.append(Log::FIRST, &records);
        let sent = session.buffers().0.split();
        let mut arrived = BytesMut::from(&sent[..sent.len() - 1]);
        assert_eq!((take_batches(&mut arrived), arrived.len()), (Some(2), 303));
        arrived.put_u8(sent[sent.len() - 1]);
        assert_eq!((take_batches(&mut arrived), arrived.len()), (Some(1), 0));
        assert_eq!(take_batches(&mut BytesMut::from(&u32::MAX.to_be_bytes()[..])), None);

        let mut kept = Kept::default();
        session.buffers().1.extend_from_slice(&[0; 2]);
        session.receive(&mut kept).unwrap();
        assert!(session.is_open());
        session.buffers().1.extend_from_slice(&[0; 1]);
        session.receive(&mut kept).unwrap();
        assert_eq!(kept.batches, [0, 1]);
    }
}
