//! A minimal durable server to compare the broker with. It has no protocol, checksums or index.
//!
//! One thread reads a block from every ready connection, sends the batch to its followers, overwrites a
//! preallocated file, fsyncs, waits for the fastest follower and replies. The clients share one more thread,
//! and each follower has its own.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::event::epoll;

const RUN_TIME: Duration = Duration::from_secs(1);
const FILE_BYTES: usize = 8 << 20;
/// The same size as a produce response.
const REPLY: [u8; 14] = [0; 14];

/// Throughput and latency as seen by the clients.
pub(crate) struct Measurement {
    pub(crate) per_second: f64,
    /// p50 and p99, milliseconds.
    pub(crate) latency: [f64; 2],
}

impl Measurement {
    fn from_latencies(mut latencies: Vec<Duration>, elapsed: Duration) -> Self {
        latencies.sort_unstable();
        Self {
            per_second: latencies.len() as f64 / elapsed.as_secs_f64(),
            latency: [50, 99].map(|percent| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3),
        }
    }
}

/// Measures the log alone, overwriting and fsyncing one block at a time.
pub(crate) fn measure_fsync(dir: &Path, block_bytes: usize) -> io::Result<Measurement> {
    let (mut log, block) = (Log::new(dir, block_bytes)?, vec![0xa5; block_bytes]);
    let (started, mut latencies) = (Instant::now(), Vec::new());
    while started.elapsed() < RUN_TIME {
        let before = Instant::now();
        log.store(&block)?;
        latencies.push(before.elapsed());
    }
    Ok(Measurement::from_latencies(latencies, started.elapsed()))
}

/// Measures the server with one block in flight per connection.
pub(crate) fn measure(
    dir: &Path,
    connections: usize,
    block_bytes: usize,
    followers: usize,
) -> io::Result<Measurement> {
    let ((clients, server_side), (to_followers, to_primary)) =
        (socket_pairs(connections)?, socket_pairs(followers)?);
    let logs = (0..followers).map(|_| Log::new(dir, block_bytes)).collect::<io::Result<Vec<_>>>()?;
    let log = Log::new(dir, block_bytes)?;
    // Each thread exits with an error when its sockets close.
    std::thread::scope(|scope| {
        for (socket, log) in to_primary.into_iter().zip(logs) {
            scope.spawn(move || run_follower(socket, log));
        }
        scope.spawn(move || {
            serve(&Sockets::new(server_side)?, block_bytes, &Sockets::new(to_followers)?, log)
        });
        run_clients(&Sockets::new(clients)?, block_bytes)
    })
}

fn run_clients(sockets: &Sockets, block_bytes: usize) -> io::Result<Measurement> {
    let (block, started) = (vec![0xa5; block_bytes], Instant::now());
    let (mut sent, mut latencies) = (vec![started; sockets.all.len()], Vec::new());
    sockets.all.iter().try_for_each(|mut socket| socket.write_all(&block))?;
    while started.elapsed() < RUN_TIME {
        for (index, mut socket) in sockets.readable()? {
            socket.read_exact(&mut [0; REPLY.len()])?;
            let now = Instant::now();
            latencies.push(now - std::mem::replace(&mut sent[index], now));
            socket.write_all(&block)?;
        }
    }
    Ok(Measurement::from_latencies(latencies, started.elapsed()))
}

fn serve(sockets: &Sockets, block_bytes: usize, followers: &Sockets, mut log: Log) -> io::Result<()> {
    let (mut sent, mut stored) = (0, vec![0; followers.all.len()]);
    loop {
        let ready = sockets.readable()?;
        let mut batch = (ready.len() * block_bytes).to_ne_bytes().to_vec();
        for &(_, mut socket) in &ready {
            let start = batch.len();
            batch.resize(start + block_bytes, 0);
            socket.read_exact(&mut batch[start..])?;
        }
        followers.all.iter().try_for_each(|mut follower| follower.write_all(&batch))?;
        log.store(&batch)?;
        sent += 1;
        while stored.iter().max().is_some_and(|fastest| *fastest < sent) {
            for (index, mut follower) in followers.readable()? {
                // A follower acknowledges each batch with one byte.
                follower.read_exact(&mut [0])?;
                stored[index] += 1;
            }
        }
        ready.into_iter().try_for_each(|(_, mut socket)| socket.write_all(&REPLY))?;
    }
}

fn run_follower(mut socket: TcpStream, mut log: Log) -> io::Result<()> {
    loop {
        let mut len = [0; size_of::<usize>()];
        socket.read_exact(&mut len)?;
        let mut batch = vec![0; usize::from_ne_bytes(len)];
        socket.read_exact(&mut batch)?;
        log.store(&batch)?;
        socket.write_all(&[0])?;
    }
}

/// Opens `count` loopback connections and returns their client and server ends.
pub(crate) fn socket_pairs(count: usize) -> io::Result<(Vec<TcpStream>, Vec<TcpStream>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let pair = |_| {
        let (client, server) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
        client.set_nodelay(true).and(server.set_nodelay(true)).map(|()| (client, server))
    };
    (0..count).map(pair).collect()
}

struct Sockets {
    all: Vec<TcpStream>,
    poll: OwnedFd,
}

impl Sockets {
    fn new(all: Vec<TcpStream>) -> io::Result<Self> {
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for (index, socket) in (0..).zip(&all) {
            epoll::add(&poll, socket, epoll::EventData::new_u64(index), epoll::EventFlags::IN)?;
        }
        Ok(Self { all, poll })
    }

    /// Blocks until at least one socket is readable.
    fn readable(&self) -> io::Result<Vec<(usize, &TcpStream)>> {
        let mut events: Vec<epoll::Event> = Vec::with_capacity(self.all.len());
        epoll::wait(&self.poll, rustix::buffer::spare_capacity(&mut events), None)?;
        Ok(events
            .iter()
            .map(|event| event.data.u64() as usize)
            .map(|index| (index, &self.all[index]))
            .collect())
    }
}

/// A circular log file.
struct Log {
    file: File,
    position: usize,
}

impl Log {
    /// Prefills the file in chunks of about `block_bytes`, because the first write determines the size of its
    /// page cache folios.
    fn new(dir: &Path, block_bytes: usize) -> io::Result<Self> {
        let path = dir.join(format!("malachi-bare-{}", std::process::id()));
        let mut file = File::create_new(&path)?;
        std::fs::remove_file(path)?;
        let chunk = vec![0; block_bytes.next_power_of_two().max(4096)];
        (0..FILE_BYTES / chunk.len()).try_for_each(|_| file.write_all(&chunk))?;
        file.sync_all()?;
        Ok(Self { file, position: 0 })
    }

    fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.position as u64)?;
        self.position = (self.position + bytes.len()) % FILE_BYTES;
        self.file.sync_data()
    }
}
