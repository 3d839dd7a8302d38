//! A minimal durable server to compare the broker with. It has no protocol, checksums or index.
//!
//! One thread reads a block from every ready connection, sends the batch to its followers, overwrites a
//! preallocated file, fsyncs, waits for the fastest follower and replies. The clients share one more thread,
//! and each follower has its own.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::event::epoll;

use super::{Measurement, REPLY, RawFile, socket_pairs};
use crate::Latencies;

/// Measures the server with one block in flight per connection.
pub fn durable_server(
    dir: &Path,
    connections: usize,
    block_bytes: usize,
    followers: usize,
    time: Duration,
) -> io::Result<Measurement> {
    let (clients, server_side) = socket_pairs(connections)?;
    let (to_followers, to_primary) = socket_pairs(followers)?;
    let logs =
        (0..followers).map(|_| RawFile::for_blocks(dir, block_bytes)).collect::<io::Result<Vec<_>>>()?;
    let log = RawFile::for_blocks(dir, block_bytes)?;
    // Each thread exits with an error when its sockets close.
    std::thread::scope(|scope| {
        for (socket, log) in to_primary.into_iter().zip(logs) {
            scope.spawn(move || run_follower(socket, log));
        }
        scope.spawn(move || {
            serve(&Sockets::new(server_side)?, block_bytes, &Sockets::new(to_followers)?, log)
        });
        run_clients(&Sockets::new(clients)?, block_bytes, time)
    })
}

fn run_clients(sockets: &Sockets, block_bytes: usize, time: Duration) -> io::Result<Measurement> {
    let block = vec![0xa5; block_bytes];
    let latencies = Latencies::new();
    let started = Instant::now();
    let mut sent = vec![started; sockets.all.len()];
    sockets.all.iter().try_for_each(|mut socket| socket.write_all(&block))?;
    loop {
        for (index, mut socket) in sockets.readable()? {
            socket.read_exact(&mut [0; REPLY.len()])?;
            let now = Instant::now();
            latencies.record(now - std::mem::replace(&mut sent[index], now));
            socket.write_all(&block)?;
        }
        if started.elapsed() >= time {
            return Ok(Measurement::since(started, &latencies));
        }
    }
}

fn serve(sockets: &Sockets, block_bytes: usize, followers: &Sockets, mut log: RawFile) -> io::Result<()> {
    let mut sent = 0;
    let mut stored = vec![0; followers.all.len()];
    loop {
        let ready = sockets.readable()?;
        let mut batch = (ready.len() * block_bytes).to_ne_bytes().to_vec();
        for &(_, mut socket) in &ready {
            let start = batch.len();
            batch.resize(start + block_bytes, 0);
            socket.read_exact(&mut batch[start..])?;
        }
        followers.all.iter().try_for_each(|mut follower| follower.write_all(&batch))?;
        log.store(&[&batch])?;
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

fn run_follower(mut socket: TcpStream, mut log: RawFile) -> io::Result<()> {
    loop {
        let mut len = [0; size_of::<usize>()];
        socket.read_exact(&mut len)?;
        let mut batch = vec![0; usize::from_ne_bytes(len)];
        socket.read_exact(&mut batch)?;
        log.store(&[&batch])?;
        socket.write_all(&[0])?;
    }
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
