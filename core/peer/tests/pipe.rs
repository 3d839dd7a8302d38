//! Property tests of two links over a pipe that fragments and corrupts data. Each stream delivers its
//! messages once and in order, or the link fails. A link never panics or exceeds its buffer limits.

#![allow(clippy::unwrap_used)]

extern crate malachi_peer as peer;

use bytes::{Buf, Bytes};
use peer::message::{Propose, ProposeReply, RaftGroupMessage};
use peer::{CallId, Link, Message, PeerIdentity, Received, Secret, Setup, StreamId, Trust, WindowPermit};
use proptest::prelude::*;
use types::collections::SortedMap;
use types::{ControlPlaneId, Incarnation, Instant, NodeId, VnodeId, limits};

fn setup(node: u128) -> Setup {
    let identity = PeerIdentity {
        control_plane: Some(ControlPlaneId(1)),
        cluster_name: None,
        node: NodeId(node),
        incarnation: Incarnation(1),
        features: 0,
        name: format!("n{node}"),
        build: "0".to_owned(),
        address: String::new(),
    };
    let trust = Trust::Secret(Secret::new(b"a secret of the cluster").unwrap());
    Setup { identity, trust, channel_binding: Bytes::new(), nonce: [node as u8; 32] }
}

#[derive(Clone, Debug)]
enum Step {
    /// Send a one-way message with `bytes` of payload.
    Send { side: usize, vnode: u64, bulk: bool, bytes: usize },
    /// Send a request.
    Call { side: usize, vnode: u64, bytes: usize },
    /// Deliver at most `bytes` bytes from `side` to its peer.
    Transfer { side: usize, bytes: usize },
    /// Release all of a side's window permits.
    Release { side: usize },
    /// Advance the clock.
    Tick { ms: u64 },
}

fn step() -> impl Strategy<Value = Step> {
    let side = 0..2_usize;
    prop_oneof![
        2 => (side.clone(), 0..20_u64, any::<bool>(), prop_oneof![0..200_usize, 60_000..70_000_usize, 0..300_000_usize])
            .prop_map(|(side, vnode, bulk, bytes)| Step::Send { side, vnode, bulk, bytes }),
        1 => (side.clone(), 0..20_u64, 0..3000_usize)
            .prop_map(|(side, vnode, bytes)| Step::Call { side, vnode, bytes }),
        5 => (side.clone(), prop_oneof![1..50_usize, 1..200_000_usize])
            .prop_map(|(side, bytes)| Step::Transfer { side, bytes }),
        1 => side.prop_map(|side| Step::Release { side }),
        1 => (0..900_u64).prop_map(|ms| Step::Tick { ms }),
    ]
}

struct World {
    links: [Link; 2],
    now: Instant,
    /// Messages each side sent, by stream, that the other has not received.
    sent: [SortedMap<StreamId, Vec<Message>>; 2],
    permits: [Vec<WindowPermit>; 2],
    up: [bool; 2],
    calls: [Vec<CallId>; 2],
    count: u64,
}

impl World {
    fn new() -> Self {
        let now = Instant(5);
        Self {
            links: [Link::dial(setup(1), Some(NodeId(2)), now), Link::accept(setup(2), now)],
            now,
            sent: Default::default(),
            permits: Default::default(),
            up: [false; 2],
            calls: Default::default(),
            count: 0,
        }
    }

    /// Builds a payload that uniquely identifies its message.
    fn body(&mut self, bytes: usize) -> Bytes {
        self.count += 1;
        let mut body = self.count.to_be_bytes().to_vec();
        body.resize(8 + bytes, self.count as u8);
        body.into()
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Send { side, vnode, bulk, bytes } if self.up[side] => {
                let message = RaftGroupMessage { vnode: VnodeId(vnode), message: self.body(bytes) };
                let message = if bulk { Message::RaftBulk(message) } else { Message::Raft(vec![message]) };
                self.links[side].send(&message).unwrap();
                self.sent[side].entry(message.stream()).or_default().push(message);
            }
            Step::Call { side, vnode, bytes } if self.up[side] => {
                let body = self.body(bytes);
                let message = Message::Propose(Propose { vnode: VnodeId(vnode), fence: None, command: body });
                let deadline = Instant(u64::MAX);
                let call = self.links[side].call(&message, self.now, deadline).unwrap();
                self.calls[side].push(call);
                self.sent[side].entry(message.stream()).or_default().push(message);
            }
            Step::Send { .. } | Step::Call { .. } => {}
            Step::Transfer { side, bytes } => self.transfer(side, bytes),
            Step::Release { side } => {
                let permits = std::mem::take(&mut self.permits[side]);
                permits.iter().for_each(|permit| self.links[side].release(permit));
            }
            Step::Tick { ms } => {
                self.now = Instant(self.now.0 + ms * 1000);
                // This pipe can stall for longer than the idle timeout, so the links are not ticked. The unit
                // tests cover that timeout.
                for side in 0..2 {
                    if self.links[side].next_wake() <= self.now && self.up[side] {
                        self.transfer(1 - side, 100_000);
                    }
                }
            }
        }
    }

    fn transfer(&mut self, from: usize, bytes: usize) {
        let out = self.links[from].outgoing();
        assert!(out.remaining() <= limits::PEER_OUT_BYTES + 2 * limits::PEER_CHUNK_BYTES);
        let moved = out.copy_to_bytes(bytes.min(out.remaining()));
        let to = 1 - from;
        self.links[to].incoming().extend_from_slice(&moved);
        while let Some(received) = self.links[to].receive(self.now).unwrap() {
            self.on_event(to, received);
        }
        let frame_limit =
            if self.up[to] { limits::PEER_CHUNK_BYTES } else { limits::PEER_HANDSHAKE_BYTES_MAX };
        assert!(self.links[to].incoming().len() < frame_limit + 10, "at most one partial frame is buffered");
    }

    fn on_event(&mut self, side: usize, received: Received) {
        match received {
            Received::Up(peer) => {
                assert!(!std::mem::replace(&mut self.up[side], true));
                assert_eq!(peer.identity, setup(2 - side as u128).identity);
            }
            Received::OneWay { message, permit } => {
                self.expect(side, &message);
                self.permits[side].push(permit);
            }
            Received::Request { call, message, permit } => {
                self.expect(side, &message);
                self.permits[side].push(permit);
                let Message::Propose(Propose { command, .. }) = message else {
                    panic!("only proposals were sent")
                };
                let reply = Message::ProposeReply(ProposeReply::Applied {
                    index: types::RaftIndex(1),
                    reply: command,
                });
                self.links[side].reply(call, &reply).unwrap();
            }
            Received::Reply { call, permit, .. } => {
                let at = self.calls[side].iter().position(|pending| *pending == call);
                self.calls[side].remove(at.expect("a call gets one reply"));
                self.permits[side].push(permit);
            }
            Received::PathConfirmed
            | Received::Failed { .. }
            | Received::Cancelled { .. }
            | Received::Unsupported { .. }
            | Received::Silent
            | Received::Reported(_) => {
                panic!("{received:?}")
            }
        }
    }

    fn expect(&mut self, side: usize, message: &Message) {
        let queue = self.sent[1 - side].get_mut(&message.stream()).expect("a received message was sent");
        assert_eq!(queue.remove(0), *message);
    }

    /// Drains the pipe and checks that every message and reply has arrived.
    fn finish(&mut self) {
        for _ in 0..10_000 {
            for side in 0..2 {
                self.transfer(side, usize::MAX);
                self.apply(&Step::Release { side });
            }
            let idle = (0..2).all(|side| self.links[side].outgoing().is_empty());
            if idle && self.links.iter().all(|link| link.queued_bytes() == 0) {
                break;
            }
        }
        assert!(self.sent.iter().all(|sent| sent.values().all(Vec::is_empty)), "{:?}", self.sent);
        assert_eq!(self.calls, [vec![], vec![]]);
        assert_eq!(self.up, [true, true]);
    }
}

proptest! {
    #[test]
    fn every_message_arrives_once_and_in_order(steps in prop::collection::vec(step(), 0..150)) {
        let mut world = World::new();
        for step in &steps {
            world.apply(step);
        }
        world.finish();
    }

    #[test]
    fn injected_garbage_never_panics(
        steps in prop::collection::vec(step(), 0..60), garbage in prop::collection::vec(any::<u8>(), 1..400),
        framed in any::<Option<(u16, u32)>>(), to in 0..2_usize,
    ) {
        let mut world = World::new();
        for step in &steps {
            world.apply(step);
        }
        let mut bytes = Vec::new();
        if let Some((kind, stream)) = framed {
            // Use a plausible frame header, so that the garbage often gets past the first checks.
            bytes.extend_from_slice(&(garbage.len() as u32).to_be_bytes());
            bytes.extend_from_slice(&[0, [0, 1, 2, 3][stream as usize % 4], 0, (stream >> 8) as u8 % 16]);
            let known = [0, 0x1001, 0x1002, 0x20b0, 0x30b0, 1, 2, 3, 6, 7, 8][kind as usize % 11];
            bytes.extend_from_slice(&(if kind % 2 == 0 { known } else { kind }).to_be_bytes());
        }
        bytes.extend_from_slice(&garbage);
        let link = &mut world.links[to];
        link.incoming().extend_from_slice(&bytes);
        for _ in 0..10_000 {
            match link.receive(world.now) {
                Ok(Some(_)) => {}
                Ok(None) => {
                    prop_assert!(link.incoming().len() < limits::PEER_CHUNK_BYTES + 10);
                    break;
                }
                Err(error) => {
                    // Failure is permanent and clears the input buffer.
                    prop_assert!(link.incoming().is_empty());
                    prop_assert_eq!(link.receive(world.now), Err(error.clone()));
                    prop_assert_eq!(link.tick(world.now), Err(error));
                    break;
                }
            }
        }
        drop(link.drain_pending_calls());
    }

    #[test]
    fn flipped_bit_in_hello_fails_the_handshake(at in any::<prop::sample::Index>(), bit in 0..8_u32) {
        let now = Instant(0);
        let mut a = Link::dial(setup(1), None, now);
        let mut b = Link::accept(setup(2), now);
        let hello = a.outgoing();
        let hello = hello.copy_to_bytes(hello.remaining());
        let mut changed = hello.to_vec();
        let at = at.index(changed.len());
        changed[at] ^= 1 << bit;
        b.incoming().extend_from_slice(&changed);
        for _ in 0..4 {
            let reply = b.outgoing();
            let reply = reply.copy_to_bytes(reply.remaining());
            a.incoming().extend_from_slice(&reply);
            prop_assert!(!matches!(a.receive(now), Ok(Some(_))));
            let next = a.outgoing();
            let next = next.copy_to_bytes(next.remaining());
            b.incoming().extend_from_slice(&next);
            prop_assert!(!matches!(b.receive(now), Ok(Some(_))));
        }
    }
}
