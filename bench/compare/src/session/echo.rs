//! A server that stores nothing and replies to each batch with one byte. It shows the limit of the sockets,
//! machine and load generator.

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{Buffers, Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::{Records, VALUE_BYTES_MAX};

/// Longest batch.
const BATCH_BYTES_MAX: usize = 16 * VALUE_BYTES_MAX;
/// Buffer capacity reserved per read.
const READ_BYTES: usize = 256 * 1024;

/// A connection to the echo server.
#[derive(Debug)]
pub(crate) struct Echo {
    buffers: Buffers,
    is_open: bool,
    acks: u64,
}

impl Echo {
    pub(crate) fn new(_role: Role) -> Self {
        Self { buffers: Buffers::default(), is_open: false, acks: 0 }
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

    fn create_log(&mut self, _log: Log) {}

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
        (self.acks..self.acks + count).for_each(|batch| sink.on_ack(batch));
        self.acks += count;
        Ok(())
    }
}

/// Serves connections on `port` until the process exits.
pub(crate) async fn serve(port: u16) -> std::io::Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(serve_connection(stream));
    }
}

async fn serve_connection(mut stream: TcpStream) -> std::io::Result<()> {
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

/// Consumes complete batches and returns their count, or `None` if one is too large.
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
    use super::super::testing::RecordingSink;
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

        let mut sink = RecordingSink::default();
        session.buffers().1.extend_from_slice(&[0; 2]);
        session.receive(&mut sink).unwrap();
        assert!(session.is_open());
        session.buffers().1.extend_from_slice(&[0; 1]);
        session.receive(&mut sink).unwrap();
        assert_eq!(sink.batches, [0, 1]);
    }
}
