//! Chunked snapshot transfer between members.
//!
//! One chunk is in flight at a time, and the receiver's reply gives the offset of the next. An unacknowledged
//! chunk is retransmitted. A stalled transfer is aborted, and the engine starts another when the peer
//! responds again. The receiver verifies the image once it is complete.

use bytes::{Bytes, BytesMut};
use types::collections::SortedMap;
use types::{NodeId, Term, limits};

use super::Group;
use super::snapshots::ReceivedSnapshot;
use crate::engine::StateRole;
use crate::event::{Action, SnapshotMark};
use crate::image::Image;
use crate::members::{Member, Members, ReplicaId};
use crate::message::{Body, Message};

/// Election timeouts without progress after which a transfer is aborted.
const ABORT_AFTER_TIMEOUTS: u32 = 4;

/// Outgoing and incoming transfers.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    outgoing: SortedMap<ReplicaId, Outgoing>,
    incoming: Option<Incoming>,
}

#[derive(Debug)]
struct Outgoing {
    mark: SnapshotMark,
    /// `None` until it has been loaded from storage.
    image: Option<Bytes>,
    /// Bytes acknowledged by the receiver.
    received: u64,
    /// Ticks since the last progress.
    idle_ticks: u32,
}

#[derive(Debug)]
struct Incoming {
    from: ReplicaId,
    term: Term,
    mark: SnapshotMark,
    total: u64,
    bytes: BytesMut,
    checksum: crc32fast::Hasher,
}

/// A received snapshot chunk.
pub(super) struct Chunk {
    pub(super) mark: SnapshotMark,
    pub(super) total: u64,
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
}

impl Transfers {
    pub(super) fn stop_sending(&mut self) {
        self.outgoing.clear();
    }

    /// The oldest snapshot being sent to any peer.
    pub(super) fn oldest_sent(&self) -> Option<SnapshotMark> {
        self.outgoing.values().map(|outgoing| outgoing.mark).min()
    }
}

/// The sending (leader) side.
impl Group {
    /// Starts a transfer to a member that needs compacted entries.
    pub(super) fn send_snapshot(&mut self, to: ReplicaId, out: &mut Vec<Action>) {
        let mark = self.snapshots.latest();
        let outgoing = &mut self.snapshots.transfers.outgoing;
        let same = outgoing.values().find(|other| other.mark == mark);
        let load_requested = same.is_some();
        let image = same.and_then(|other| other.image.clone());
        let is_loaded = image.is_some();
        outgoing.insert(to, Outgoing { mark, image, received: 0, idle_ticks: 0 });
        if is_loaded {
            self.send_chunk(to, out);
        } else if !load_requested {
            out.push(Action::LoadSnapshot { mark });
        }
    }

    fn send_chunk(&self, to: ReplicaId, out: &mut Vec<Action>) {
        let Some(Outgoing { mark, image: Some(image), received, .. }) =
            self.snapshots.transfers.outgoing.get(&to)
        else {
            return;
        };
        let Some(node) = self.node_of(to) else { return };
        let offset = usize::try_from(*received).expect("the offset is within the image").min(image.len());
        let chunk_bytes = self.config.snapshot_chunk_bytes.clamp(1, limits::RAFT_SNAPSHOT_CHUNK_BYTES);
        let end = image.len().min(offset + chunk_bytes);
        let body = Body::SnapshotChunk {
            mark: *mark,
            total: image.len() as u64,
            offset: offset as u64,
            bytes: image.slice(offset..end),
        };
        self.send_direct(node, to, self.term(), body, out);
    }

    /// Sends a message that bypasses the engine. It need not wait for storage, because it reveals only the
    /// leader's term, which is durable.
    fn send_direct(&self, node: NodeId, to: ReplicaId, term: Term, body: Body, out: &mut Vec<Action>) {
        out.push(Action::Send { to: node, message: Message { from: self.me, to, term, body } });
    }

    pub(super) fn on_snapshot_loaded(&mut self, mark: SnapshotMark, image: &Bytes, out: &mut Vec<Action>) {
        if !self.is_running() {
            return;
        }
        let fits = !image.is_empty() && image.len() <= limits::RAFT_SNAPSHOT_BYTES_MAX;
        let mut ready = Vec::new();
        let mut failed = Vec::new();
        for (to, outgoing) in &mut self.snapshots.transfers.outgoing {
            if outgoing.image.is_none() && outgoing.mark == mark && fits {
                outgoing.image = Some(image.clone());
                outgoing.idle_ticks = 0;
                ready.push(*to);
            } else if outgoing.image.is_none() && outgoing.mark <= mark {
                // A newer snapshot replaced the requested one. The engine will retry with it.
                failed.push(*to);
            }
        }
        ready.into_iter().for_each(|to| self.send_chunk(to, out));
        failed.into_iter().for_each(|to| self.end_transfer(to, false));
        self.drive(out);
    }

    pub(super) fn on_snapshot_load_failed(&mut self, mark: SnapshotMark, out: &mut Vec<Action>) {
        let outgoing = self.snapshots.transfers.outgoing.iter();
        let waiting = outgoing.filter(|(_, outgoing)| outgoing.image.is_none() && outgoing.mark == mark);
        let failed: Vec<_> = waiting.map(|(to, _)| *to).collect();
        failed.into_iter().for_each(|to| self.end_transfer(to, false));
        if self.is_running() {
            self.drive(out);
        }
    }

    fn end_transfer(&mut self, to: ReplicaId, delivered: bool) {
        if self.snapshots.transfers.outgoing.remove(&to).is_some() {
            self.report_snapshot(to, delivered);
        }
    }

    pub(super) fn on_chunk_reply(
        &mut self,
        from: ReplicaId,
        mark: SnapshotMark,
        received: u64,
        out: &mut Vec<Action>,
    ) {
        let Some(outgoing) = self.snapshots.transfers.outgoing.get_mut(&from) else { return };
        let total = outgoing.image.as_ref().map_or(0, |image| image.len() as u64);
        if outgoing.mark != mark || received > total || received <= outgoing.received {
            return;
        }
        (outgoing.received, outgoing.idle_ticks) = (received, 0);
        if received == total {
            self.end_transfer(from, true);
        } else {
            self.send_chunk(from, out);
        }
    }

    pub(super) fn tick_transfers(&mut self, out: &mut Vec<Action>) {
        let retry_ticks = self.config.heartbeat_ticks * 2;
        let abort_ticks = self.config.election_ticks * ABORT_AFTER_TIMEOUTS;
        let mut overdue = Vec::new();
        for (to, outgoing) in &mut self.snapshots.transfers.outgoing {
            if outgoing.image.is_some() {
                outgoing.idle_ticks += 1;
                if outgoing.idle_ticks % retry_ticks == 0 {
                    overdue.push((*to, outgoing.idle_ticks > abort_ticks));
                }
            }
        }
        for (to, timed_out) in overdue {
            if timed_out {
                self.end_transfer(to, false);
            } else {
                self.send_chunk(to, out);
            }
        }
    }
}

/// The receiving (follower) side.
impl Group {
    pub(super) fn on_chunk(&mut self, from: Member, term: Term, chunk: Chunk, out: &mut Vec<Action>) {
        if term < self.term() || self.engine.raft.state == StateRole::Leader {
            return;
        }
        let Chunk { mark, total, .. } = chunk;
        let is_old = mark.index <= self.commit() || self.snapshots.has(mark);
        let received = if is_old { total } else { self.buffer_chunk(from, term, chunk, out) };
        // Reply with the leader's term, which is known to be durable. This member's may not be.
        let body = Body::SnapshotChunkReply { mark, received };
        self.send_direct(from.node, from.replica, term, body, out);
    }

    /// Buffers a chunk and returns the number of contiguous bytes received.
    fn buffer_chunk(&mut self, from: Member, term: Term, chunk: Chunk, out: &mut Vec<Action>) -> u64 {
        let Chunk { mark, total, offset, bytes } = chunk;
        let slot = &mut self.snapshots.transfers.incoming;
        let continues = |incoming: &Incoming| {
            (incoming.from, incoming.term, incoming.mark, incoming.total) == (from.replica, term, mark, total)
        };
        if !slot.as_ref().is_some_and(continues) {
            // Growing the buffer would copy all earlier chunks in one step.
            let bytes = BytesMut::with_capacity(total.min(limits::RAFT_SNAPSHOT_BYTES_MAX as u64) as usize);
            let checksum = crc32fast::Hasher::new();
            *slot = Some(Incoming { from: from.replica, term, mark, total, bytes, checksum });
        }
        let incoming = slot.as_mut().expect("set above");
        if offset == incoming.bytes.len() as u64 {
            incoming.bytes.extend_from_slice(&bytes);
            incoming.checksum.update(&bytes);
        }
        let received = incoming.bytes.len() as u64;
        if received == total {
            let complete = slot.take().expect("set above");
            return self.accept_image(complete, out);
        }
        received
    }

    /// Validates a complete image and returns its length, or 0 if it is rejected and must be sent again.
    fn accept_image(&mut self, incoming: Incoming, out: &mut Vec<Action>) -> u64 {
        let Incoming { from, term, mark, total, bytes, checksum } = incoming;
        let image = bytes.freeze();
        // The snapshot may predate this member, in which case the entry that adds it follows.
        let is_for_me = |members: &Members| match members.of_replica(self.me.replica) {
            Some((node, _)) => node == self.me.node,
            None => !members.was_allocated(self.me.replica),
        };
        match Image::decode_checksummed(image.clone(), checksum.finalize()) {
            Ok(decoded) if is_for_me(&decoded.members) => {
                self.on_snapshot_received(ReceivedSnapshot { from, term, mark, image, decoded }, out);
                total
            }
            Ok(_) | Err(_) => 0,
        }
    }
}
