//! A server that answers each block without storing it, which shows the limit of the loopback sockets.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{Measurement, REPLY};
use crate::{Latencies, Recorder};

/// Measures round trips with one block in flight per connection. Starts its own runtime on all cores, which a
/// load generator and a local broker use together.
pub fn echo_server(connections: u32, block_bytes: usize, time: Duration) -> io::Result<Measurement> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        // The server's tasks end with the runtime.
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(echo(stream, block_bytes));
            }
        });
        let latencies = Arc::new(Latencies::new());
        let mut clients = JoinSet::new();
        let started = Instant::now();
        for _ in 0..connections {
            let latencies = Arc::clone(&latencies);
            clients.spawn(async move {
                exchange(TcpStream::connect(address).await?, block_bytes, time, &latencies).await
            });
        }
        clients.join_all().await.into_iter().collect::<io::Result<()>>()?;
        Ok(Measurement::since(started, &latencies))
    })
}

async fn echo(mut stream: TcpStream, block_bytes: usize) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut block = vec![0; block_bytes];
    loop {
        stream.read_exact(&mut block).await?;
        stream.write_all(&REPLY).await?;
    }
}

async fn exchange(
    mut stream: TcpStream,
    block_bytes: usize,
    time: Duration,
    latencies: &Latencies,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let block = vec![0; block_bytes];
    let mut response = REPLY;
    let begin = Instant::now();
    let mut recorder = Recorder::new(latencies);
    while begin.elapsed() < time {
        let start = Instant::now();
        stream.write_all(&block).await?;
        stream.read_exact(&mut response).await?;
        recorder.add(start.elapsed());
    }
    Ok(())
}
