//! A TCP relay that counts its traffic, and can silently drop that of one direction. It needs no privileges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    ToBroker,
    ToClient,
}

/// Runs until its runtime is dropped.
pub(crate) struct Relay {
    pub(crate) port: u16,
    cuts: [Arc<AtomicBool>; 2],
    bytes: Arc<AtomicUsize>,
}

impl Relay {
    pub(crate) async fn start(broker: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self {
            port: listener.local_addr().unwrap().port(),
            cuts: Default::default(),
            bytes: Arc::default(),
        };
        let bytes = Arc::clone(&relay.bytes);
        let [to_broker, to_client] = relay.cuts.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(broker) = TcpStream::connect(&broker).await else { continue };
                drop(client.set_nodelay(true));
                drop(broker.set_nodelay(true));
                let client = client.into_split();
                let broker = broker.into_split();
                tokio::spawn(forward(client.0, broker.1, Arc::clone(&to_broker), Arc::clone(&bytes)));
                tokio::spawn(forward(broker.0, client.1, Arc::clone(&to_client), Arc::clone(&bytes)));
            }
        });
        relay
    }

    /// In both directions together.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn set_cut(&self, direction: Direction, is_cut: bool) {
        self.cuts[direction as usize].store(is_cut, Ordering::SeqCst);
    }
}

/// Holds back bytes, and the end of the stream, for as long as the cut lasts, as retransmission would.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    is_cut: Arc<AtomicBool>,
    bytes: Arc<AtomicUsize>,
) {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let length = from.read(&mut buffer).await.unwrap_or(0);
        bytes.fetch_add(length, Ordering::SeqCst);
        while is_cut.load(Ordering::SeqCst) {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        if length == 0 || to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}
