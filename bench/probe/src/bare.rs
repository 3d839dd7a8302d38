//! The least that a durable server does, to hold a broker against: no protocol, no checksum, no index, no second thread.
//!
//! One thread takes a block from every connection that has one, sends them on to its followers, writes them over a file
//! that was written before, syncs, waits for the faster follower and answers. The clients are one more thread, each follower too.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::event::epoll;

const TIME: Duration = Duration::from_secs(1);
const FILE_BYTES: usize = 8 << 20;
/// As long as the answer to a produce request.
const ANSWER: [u8; 14] = [0; 14];

/// What its clients saw.
pub(crate) struct Reached {
    pub(crate) per_second: f64,
    /// p50 and p99, milliseconds.
    pub(crate) latency: [f64; 2],
}

impl Reached {
    fn of(mut times: Vec<Duration>, took: Duration) -> Self {
        times.sort_unstable();
        Self {
            per_second: times.len() as f64 / took.as_secs_f64(),
            latency: [50, 99].map(|share| times[times.len() * share / 100].as_secs_f64() * 1e3),
        }
    }
}

/// Its log alone: a block written over old ones and synced, one after the other.
pub(crate) fn synced(dir: &Path, block_bytes: usize) -> io::Result<Reached> {
    let (mut log, block) = (Log::new(dir, block_bytes)?, vec![0xa5; block_bytes]);
    let (began, mut times) = (Instant::now(), Vec::new());
    while began.elapsed() < TIME {
        let before = Instant::now();
        log.store(&block)?;
        times.push(before.elapsed());
    }
    Ok(Reached::of(times, began.elapsed()))
}

/// Runs it with one block under way on each connection.
pub(crate) fn measure(
    dir: &Path,
    connections: usize,
    block_bytes: usize,
    followers: usize,
) -> io::Result<Reached> {
    let ((clients, served), (to_followers, to_primary)) = (pairs(connections)?, pairs(followers)?);
    let logs = (0..followers).map(|_| Log::new(dir, block_bytes)).collect::<io::Result<Vec<_>>>()?;
    let log = Log::new(dir, block_bytes)?;
    // Each ends with an error when its sockets are closed.
    std::thread::scope(|scope| {
        for (socket, log) in to_primary.into_iter().zip(logs) {
            scope.spawn(move || follow(socket, log));
        }
        scope.spawn(move || serve(&Sockets::new(served)?, block_bytes, &Sockets::new(to_followers)?, log));
        ask(&Sockets::new(clients)?, block_bytes)
    })
}

fn ask(sockets: &Sockets, block_bytes: usize) -> io::Result<Reached> {
    let (block, began) = (vec![0xa5; block_bytes], Instant::now());
    let (mut sent, mut times) = (vec![began; sockets.all.len()], Vec::new());
    sockets.all.iter().try_for_each(|mut socket| socket.write_all(&block))?;
    while began.elapsed() < TIME {
        for (at, mut socket) in sockets.readable()? {
            socket.read_exact(&mut [0; ANSWER.len()])?;
            let now = Instant::now();
            times.push(now - std::mem::replace(&mut sent[at], now));
            socket.write_all(&block)?;
        }
    }
    Ok(Reached::of(times, began.elapsed()))
}

fn serve(sockets: &Sockets, block_bytes: usize, followers: &Sockets, mut log: Log) -> io::Result<()> {
    let (mut sent, mut stored) = (0, vec![0; followers.all.len()]);
    loop {
        let ready = sockets.readable()?;
        let mut batch = (ready.len() * block_bytes).to_ne_bytes().to_vec();
        for &(_, mut socket) in &ready {
            let at = batch.len();
            batch.resize(at + block_bytes, 0);
            socket.read_exact(&mut batch[at..])?;
        }
        followers.all.iter().try_for_each(|mut follower| follower.write_all(&batch))?;
        log.store(&batch)?;
        sent += 1;
        while stored.iter().max().is_some_and(|most| *most < sent) {
            for (at, mut follower) in followers.readable()? {
                // A byte for each batch.
                follower.read_exact(&mut [0])?;
                stored[at] += 1;
            }
        }
        ready.into_iter().try_for_each(|(_, mut socket)| socket.write_all(&ANSWER))?;
    }
}

fn follow(mut socket: TcpStream, mut log: Log) -> io::Result<()> {
    loop {
        let mut len = [0; size_of::<usize>()];
        socket.read_exact(&mut len)?;
        let mut batch = vec![0; usize::from_ne_bytes(len)];
        socket.read_exact(&mut batch)?;
        log.store(&batch)?;
        socket.write_all(&[0])?;
    }
}

/// Both ends of so many connections.
pub(crate) fn pairs(count: usize) -> io::Result<(Vec<TcpStream>, Vec<TcpStream>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let pair = |_| {
        let (near, far) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
        near.set_nodelay(true).and(far.set_nodelay(true)).map(|()| (near, far))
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
        for (at, socket) in (0..).zip(&all) {
            epoll::add(&poll, socket, epoll::EventData::new_u64(at), epoll::EventFlags::IN)?;
        }
        Ok(Self { all, poll })
    }

    /// Waits for some.
    fn readable(&self) -> io::Result<Vec<(usize, &TcpStream)>> {
        let mut events: Vec<epoll::Event> = Vec::with_capacity(self.all.len());
        epoll::wait(&self.poll, rustix::buffer::spare_capacity(&mut events), None)?;
        Ok(events.iter().map(|event| event.data.u64() as usize).map(|at| (at, &self.all[at])).collect())
    }
}

/// A file that is written round and round.
struct Log {
    file: File,
    at: usize,
}

impl Log {
    /// Written once in pieces as large as what comes: they decide the size of its pages in the cache.
    fn new(dir: &Path, block_bytes: usize) -> io::Result<Self> {
        let path = dir.join(format!("malachi-bare-{}", std::process::id()));
        let mut file = File::create_new(&path)?;
        std::fs::remove_file(path)?;
        let piece = vec![0; block_bytes.next_power_of_two().max(4096)];
        (0..FILE_BYTES / piece.len()).try_for_each(|_| file.write_all(&piece))?;
        file.sync_all()?;
        Ok(Self { file, at: 0 })
    }

    fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.at as u64)?;
        self.at = (self.at + bytes.len()) % FILE_BYTES;
        self.file.sync_data()
    }
}
