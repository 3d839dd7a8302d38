//! Tests that connect two links in memory.

use bytes::Buf;
use types::{ControlPlaneId, Incarnation, RaftIndex, VnodeId};

use super::*;
use crate::auth::Secret;
use crate::message::{RaftGroupMessage, ReadIndexReply};
use crate::stream::Class;

pub(super) const START: Instant = Instant(1_000_000);

fn after_ms(ms: u64) -> Instant {
    START.plus(Duration::from_millis(ms))
}

pub(super) fn setup(node: u128) -> Setup {
    let identity = PeerIdentity {
        control_plane: Some(ControlPlaneId(1)),
        cluster_name: None,
        node: NodeId(node),
        incarnation: Incarnation(10 + node as u64),
        features: 0,
        name: format!("n{node}@host"),
        build: "0.1.0".to_owned(),
        address: format!("host{node}:4043"),
    };
    let trust = Trust::Secret(Secret::new(b"a secret of the cluster").unwrap());
    Setup { identity, trust, channel_binding: Bytes::from_static(b"channel"), nonce: [node as u8; 32] }
}

/// A dialer and an acceptor, with the events and error of each.
pub(super) struct Pair {
    pub(super) links: [Link; 2],
    pub(super) errors: [Option<Error>; 2],
    pub(super) events: [Vec<Received>; 2],
}

impl Pair {
    pub(super) fn new(a: Setup, b: Setup) -> Self {
        Self::from_links(Link::dial(a, None, START), Link::accept(b, START))
    }

    fn from_links(a: Link, b: Link) -> Self {
        Self { links: [a, b], errors: [None, None], events: [vec![], vec![]] }
    }

    fn connected() -> Self {
        let mut pair = Self::new(setup(1), setup(2));
        pair.run(START);
        assert_eq!(pair.errors, [None, None]);
        for (side, peer) in [(0, 2), (1, 1)] {
            let up = Received::Up(Peer { identity: setup(peer).identity, version: 4 });
            assert_eq!(std::mem::take(&mut pair.events[side]), [up]);
        }
        pair
    }

    /// Exchanges bytes until both sides are idle. Does not release permits.
    fn run(&mut self, now: Instant) {
        loop {
            let mut moved = 0;
            for (from, to) in [(0, 1), (1, 0)] {
                let bytes = take_all(&mut self.links[from]);
                moved += bytes.len();
                self.feed(to, &bytes, now);
            }
            if moved == 0 {
                return;
            }
        }
    }

    pub(super) fn feed(&mut self, to: usize, bytes: &[u8], now: Instant) {
        if self.errors[to].is_some() {
            return;
        }
        self.links[to].incoming().extend_from_slice(bytes);
        loop {
            match self.links[to].receive(now) {
                Ok(Some(received)) => self.events[to].push(received),
                Ok(None) => return,
                Err(error) => {
                    self.errors[to] = Some(error);
                    return;
                }
            }
        }
    }

    fn refusal(mut self) -> (Refusal, String) {
        self.run(START);
        let [one, two] = self.errors.map(|error| error.expect("both sides must fail"));
        assert_eq!(self.events, [vec![], vec![]], "neither side may come up");
        match (one, two) {
            (Error::Refused { refusal, detail }, Error::RefusedByPeer(received))
            | (Error::RefusedByPeer(received), Error::Refused { refusal, detail }) => {
                assert_eq!(refusal, received);
                (refusal, detail)
            }
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn take_all(link: &mut Link) -> Bytes {
    let mut all = BytesMut::new();
    loop {
        let out = link.outgoing();
        if out.is_empty() {
            return all.freeze();
        }
        all.extend_from_slice(&out.copy_to_bytes(out.remaining()));
    }
}

pub(super) fn raft(vnode: u64, bytes: usize) -> Message {
    Message::Raft(vec![RaftGroupMessage {
        vnode: VnodeId(vnode),
        message: Bytes::from(vec![vnode as u8; bytes]),
    }])
}

fn bulk(vnode: u64, bytes: usize) -> Message {
    Message::RaftBulk(RaftGroupMessage {
        vnode: VnodeId(vnode),
        message: Bytes::from(vec![vnode as u8; bytes]),
    })
}

fn messages(events: &mut Vec<Received>) -> Vec<Message> {
    events
        .drain(..)
        .map(|received| match received {
            Received::OneWay { message, .. } => message,
            other => panic!("{other:?}"),
        })
        .collect()
}

#[test]
fn both_sides_learn_the_refusal_reason() {
    let mut other = setup(2);
    other.trust = Trust::Secret(Secret::new(b"a secret of another").unwrap());
    let (refusal, detail) = Pair::new(setup(1), other).refusal();
    assert_eq!(refusal, Refusal::Secret);
    assert!(detail.contains("n1@host"), "{detail}");

    let mut intercepted = setup(2);
    intercepted.channel_binding = Bytes::from_static(b"another channel");
    assert_eq!(Pair::new(setup(1), intercepted).refusal().0, Refusal::Secret);

    let mut foreign = setup(2);
    foreign.identity.control_plane = Some(ControlPlaneId(2));
    assert_eq!(Pair::new(setup(1), foreign).refusal().0, Refusal::ControlPlane);

    assert_eq!(Pair::new(setup(1), setup(1)).refusal().0, Refusal::SameNode);

    let mut open = setup(2);
    open.trust = Trust::Insecure;
    assert_eq!(Pair::new(setup(1), open).refusal().0, Refusal::Authentication);

    let dialer = Link::dial(setup(1), Some(NodeId(3)), START);
    let (refusal, detail) = Pair::from_links(dialer, Link::accept(setup(2), START)).refusal();
    assert_eq!(refusal, Refusal::UnexpectedNode);
    assert!(detail.contains(&NodeId(3).to_string()), "{detail}");
}

#[test]
fn version_mismatch_reports_both_ranges() {
    let mut pair = Pair::new(setup(1), setup(2));
    let mut hello = BytesMut::from(&take_all(&mut pair.links[0])[..]);
    hello[frame::HEADER_BYTES + 9] = 7;
    hello[frame::HEADER_BYTES + 11] = 9;
    pair.feed(1, &hello, START);
    let (refusal, detail) = pair.refusal();
    assert_eq!(refusal, Refusal::Version);
    assert!(detail.contains("7 to 9") && detail.contains("this build 4"), "{detail}");
}

#[test]
fn peer_of_an_older_release_is_refused() {
    let mut pair = Pair::new(setup(1), setup(2));
    let mut hello = BytesMut::from(&take_all(&mut pair.links[0])[..]);
    hello[frame::HEADER_BYTES + 9] = 2;
    hello[frame::HEADER_BYTES + 11] = 2;
    pair.feed(1, &hello, START);
    let (refusal, detail) = pair.refusal();
    assert_eq!(refusal, Refusal::Version);
    assert!(detail.contains(types::TOO_OLD), "{detail}");
}

#[test]
fn node_without_a_cluster_connects_under_every_trust_mode() {
    for trust in [Trust::Certificate, Trust::Insecure, setup(1).trust] {
        let mut a = setup(1);
        let mut b = setup(2);
        a.identity.control_plane = None;
        (a.trust, b.trust) = (trust.clone(), trust);
        let mut pair = Pair::new(a, b);
        pair.run(START);
        assert_eq!(pair.errors, [None, None]);
        assert!(
            matches!(pair.events[0][..], [Received::Up(_)])
                && matches!(pair.events[1][..], [Received::Up(_)])
        );
    }
}

#[test]
fn replayed_handshake_is_rejected() {
    // Record the dialer's hello and proof, then replay them to an acceptor with a new nonce.
    let mut first = Pair::new(setup(1), setup(2));
    let hello = take_all(&mut first.links[0]);
    first.feed(1, &hello, START);
    let reply = take_all(&mut first.links[1]);
    first.feed(0, &reply, START);
    let proof = take_all(&mut first.links[0]);
    first.feed(1, &proof, START);
    assert!(matches!(first.events[1][..], [Received::Up(_)]), "the original handshake succeeds");

    let mut fresh = setup(2);
    fresh.nonce = [99; 32];
    let mut second = Pair::new(setup(1), fresh);
    second.feed(1, &hello, START);
    second.feed(1, &proof, START);
    assert!(matches!(&second.errors[1], Some(Error::Refused { refusal: Refusal::Secret, .. })));
    assert_eq!(second.events[1], []);
}

#[test]
fn only_handshake_frames_are_accepted_before_authentication() {
    let mut up = Pair::connected();
    up.links[0].send(&raft(1, 10)).unwrap();
    let message = take_all(&mut up.links[0]);
    let mut ping = BytesMut::new();
    ConnectionFrame::Ping(1).encode(&mut ping);
    for early in [&message[..], &ping[..], &[0xff; 64], b"GET / HTTP/1.1\r\n\r\n", &[0, 0, 0x10, 1]] {
        let mut pair = Pair::new(setup(1), setup(2));
        pair.feed(1, early, START);
        assert!(matches!(pair.errors[1], Some(Error::Malformed(_))), "{early:?}");
        assert!(pair.links[1].incoming().is_empty() && !take_all(&mut pair.links[1]).is_empty());
    }
    let mut idle = Link::accept(setup(2), START);
    assert_eq!(idle.send(&raft(1, 10)), Err(SendError::NotConnected));
    assert_eq!(idle.next_wake(), after_ms(limits::PEER_HANDSHAKE_MS));
    assert_eq!(idle.tick(after_ms(limits::PEER_HANDSHAKE_MS - 1)), Ok(()));
    assert_eq!(idle.tick(after_ms(limits::PEER_HANDSHAKE_MS)), Err(Error::HandshakeTimeout));
    assert_eq!(idle.receive(START), Err(Error::HandshakeTimeout));
}

#[test]
fn stream_delivers_complete_messages_in_order() {
    let mut pair = Pair::connected();
    let sent: Vec<Message> = [10, 200_000, 1, 65_536, 65_528, 65_520].map(|bytes| raft(5, bytes)).into();
    for message in &sent {
        pair.links[0].send(message).unwrap();
    }
    pair.run(START);
    assert_eq!(messages(&mut pair.events[1]), sent);
    assert_eq!(pair.links[0].queued_bytes(), 0);
}

#[test]
fn control_is_not_delayed_by_bulk() {
    let mut pair = Pair::connected();
    for _ in 0..8 {
        pair.links[0].send(&bulk(3, 250_000)).unwrap();
    }
    // Only a little bulk data is framed in advance.
    assert!(pair.links[0].outgoing().remaining() < 2 * limits::PEER_OUT_BYTES);
    pair.links[0].send(&raft(5, 100)).unwrap();
    let first = pair.links[0].outgoing();
    let mut bytes = first.copy_to_bytes(first.remaining());
    let next = pair.links[0].outgoing().copy_to_bytes(200);
    pair.feed(1, &bytes, START);
    bytes = next;
    pair.feed(1, &bytes, START);
    assert_eq!(messages(&mut pair.events[1]), [raft(5, 100)]);
}

#[test]
fn unreleased_permits_block_only_their_stream() {
    let mut pair = Pair::connected();
    for _ in 0..10 {
        pair.links[0].send(&bulk(3, 500_000)).unwrap();
    }
    pair.run(START);
    let held: Vec<WindowPermit> = pair.events[1].drain(..).map(into_permit).collect();
    assert_eq!(held.len(), 3, "the third message starts within the 1 MiB window and is finished");
    pair.links[0].send(&bulk(4, 500_000)).unwrap();
    pair.links[0].send(&raft(3, 10)).unwrap();
    pair.run(START);
    assert_eq!(messages(&mut pair.events[1]), [raft(3, 10), bulk(4, 500_000)]);
    let mut remaining = 7;
    let mut held = held;
    while remaining > 0 {
        held.drain(..).for_each(|permit| pair.links[1].release(&permit));
        pair.run(START);
        held = pair.events[1].drain(..).map(into_permit).collect();
        assert!(!held.is_empty() && held.len() <= 3);
        remaining -= held.len();
    }
}

fn into_permit(received: Received) -> WindowPermit {
    match received {
        Received::OneWay { permit, .. } => permit,
        other => panic!("{other:?}"),
    }
}

#[test]
fn window_violation_fails_the_link() {
    let mut pair = Pair::connected();
    let mut frame = BytesMut::new();
    let stream = StreamId::for_key(Class::Bulk, 0);
    let mut sent = 0_u64;
    while pair.errors[1].is_none() {
        assert!(sent <= limits::PEER_BULK_WINDOW_BYTES + 70_000);
        frame.clear();
        let body = limits::PEER_CHUNK_BYTES;
        frame::put_header(&mut frame, body, stream.number(), Kind::RaftBulk.number());
        frame.extend_from_slice(&(body as u32 - 8).to_be_bytes());
        frame.extend_from_slice(&[0; 4]);
        frame.extend_from_slice(&[0; 8]);
        frame.extend_from_slice(&(body as u32 - 20).to_be_bytes());
        frame.resize(frame::HEADER_BYTES + body, 1);
        sent += body as u64;
        pair.feed(1, &frame, START);
    }
    assert_eq!(pair.errors[1], Some(Error::Malformed("flow-control window exceeded")));
}

#[test]
fn call_completes_once_by_reply_cancel_or_timeout() {
    let mut pair = Pair::connected();
    let request = Message::ReadIndex { vnode: VnodeId(4) };
    let reply = Message::ReadIndexReply(ReadIndexReply::Ready(RaftIndex(9)));
    let [one, two, three] = [0; 3].map(|_| pair.links[0].call(&request, START, after_ms(250)).unwrap());
    pair.run(START);
    assert_eq!(pair.events[1].len(), 3);
    pair.links[0].cancel(two);
    pair.links[1].reply(one, &reply).unwrap();
    pair.run(START);
    assert_eq!(pair.events[1].pop(), Some(Received::Cancelled { call: two }));
    assert!(
        matches!(&pair.events[0][..], [Received::Reply { call, message, .. }] if *call == one && *message == reply)
    );
    pair.events[0].clear();
    // A reply to a cancelled call is dropped.
    pair.links[1].reply(two, &reply).unwrap();
    assert_eq!(pair.links[0].next_wake(), after_ms(250));
    pair.links[0].tick(after_ms(250)).unwrap();
    pair.run(after_ms(250));
    assert_eq!(pair.events[0], [Received::Failed { call: three, failure: CallFailure::TimedOut }]);
    pair.events[0].clear();
    pair.links[1].reply(three, &reply).unwrap();
    pair.run(after_ms(251));
    assert_eq!((&pair.events[0][..], &pair.errors), (&[][..], &[None, None]));
    assert_eq!(pair.links[0].drain_pending_calls(), []);
}

#[test]
fn unknown_kinds_are_reported_without_failing_the_link() {
    let mut pair = Pair::connected();
    let mut bytes = BytesMut::new();
    let stream = StreamId::for_key(Class::Request, 0).number();
    for (kind, call) in [(0x1fff_u16, 0_u32), (0x2fff, 77), (0x1fff, 0)] {
        frame::put_header(&mut bytes, 12, stream, kind);
        bytes.extend_from_slice(&4_u32.to_be_bytes());
        bytes.extend_from_slice(&call.to_be_bytes());
        bytes.extend_from_slice(b"what");
    }
    // An unknown connection-level frame.
    ConnectionFrame::Unrecognized(900).encode(&mut bytes);
    pair.feed(1, &bytes, START);
    let call = pair.links[0].call(&Message::ReadIndex { vnode: VnodeId(4) }, START, after_ms(500)).unwrap();
    pair.links[1].incoming_calls.record_unsupported(0x2004, call.0).unwrap();
    pair.run(START);
    assert!(pair.events[0].contains(&Received::Unsupported { kind: 0x1fff }));
    assert!(pair.events[0].contains(&Received::Failed { call, failure: CallFailure::Unsupported }));
    assert_eq!(pair.events[0].len(), 2, "each unknown kind is reported once");
    assert!(matches!(pair.events[1][..], [Received::Request { .. }]), "the connection stays up");
}

#[test]
fn idle_peer_is_pinged_and_unresponsive_peer_times_out() {
    let mut pair = Pair::connected();
    let mut now = START;
    for _ in 0..20 {
        now = pair.links[0].next_wake().max(pair.links[1].next_wake());
        pair.links[0].tick(now).unwrap();
        pair.links[1].tick(now).unwrap();
        pair.run(now);
    }
    assert_eq!(
        (&pair.errors, now > START.plus(3 * IDLE_TIMEOUT)),
        (&[None, None], true),
        "pings keep the link alive"
    );
    let silent_since = now;
    let call =
        pair.links[0].call(&Message::ReadIndex { vnode: VnodeId(4) }, now, now.plus(IDLE_TIMEOUT)).unwrap();
    let mut ticks = 0;
    let error = loop {
        now = pair.links[0].next_wake();
        if let Err(error) = pair.links[0].tick(now) {
            break error;
        }
        ticks += 1;
        assert!(ticks < 20);
        drop(take_all(&mut pair.links[0]));
    };
    assert_eq!(error, Error::IdleTimeout);
    assert_eq!(now.since(silent_since), IDLE_TIMEOUT);
    assert_eq!(pair.links[0].drain_pending_calls(), [call]);
}

#[test]
fn call_timeout_fails_the_link_only_if_the_peer_is_unresponsive() {
    let mut pair = Pair::connected();
    let request = Message::ReadIndex { vnode: VnodeId(4) };
    pair.links[0].call(&request, START, after_ms(800)).unwrap();
    for ms in [300, 600] {
        pair.links[0].tick(after_ms(ms)).unwrap();
    }
    let mut silent = pair;
    assert_eq!(silent.links[0].tick(after_ms(800)), Err(Error::IdleTimeout));

    let mut pair = Pair::connected();
    pair.links[0].call(&request, START, after_ms(800)).unwrap();
    pair.links[0].tick(after_ms(300)).unwrap();
    pair.run(after_ms(330));
    pair.links[0].tick(after_ms(700)).unwrap();
    assert_eq!(pair.links[0].tick(after_ms(800)), Ok(()));
}

#[test]
fn local_pause_does_not_trigger_the_idle_timeout() {
    let mut pair = Pair::connected();
    assert_eq!(pair.links[0].tick(after_ms(60_000)), Ok(()));
    for pings in 1..5 {
        assert_eq!(pair.links[0].tick(after_ms(60_000).plus(pings * PING_AFTER)), Ok(()));
    }
    assert_eq!(pair.links[0].tick(after_ms(60_000).plus(IDLE_TIMEOUT)), Err(Error::IdleTimeout));
}

#[test]
fn large_batches_leave_room_in_the_queue_but_one_always_fits() {
    use crate::message::replica::{Frame, Reply};
    let read = |bytes: usize| {
        let payload = Bytes::from(vec![0; bytes]).into();
        Message::ReplicaReply(Reply::Read(vec![Frame { header: Bytes::new(), payload }]))
    };
    let large = read(limits::KAFKA_BATCH_BYTES_MAX);
    let mut pair = Pair::connected();
    let link = &mut pair.links[0];
    link.limit_queue(0);
    assert!(!link.is_congested_for(&large));
    assert_eq!(link.send(&raft(1, 40 << 20)), Ok(()));
    assert!(link.is_congested_for(&large) && !link.is_congested_for(&read(1000)));
}

#[test]
fn send_fails_when_too_large_full_or_closed() {
    let mut pair = Pair::connected();
    assert_eq!(pair.links[0].send(&bulk(1, limits::PEER_BULK_MESSAGE_BYTES_MAX)), Err(SendError::TooLarge));
    let large = raft(1, limits::RAFT_MESSAGE_BYTES_MAX);
    let mut count = 0;
    while pair.links[0].send(&large) != Err(SendError::QueueFull) {
        count += 1;
        assert!(count < 10);
    }
    assert!(pair.links[0].queued_bytes() <= limits::PEER_QUEUE_BYTES_MAX);
    let body = Bytes::from(vec![0; 1000]);
    let request = Message::Job { leader_of: None, kind: 0, body };
    let error = pair.links[0].refuse(Refusal::Closing, "bye".to_owned());
    assert!(matches!(error, Error::Refused { refusal: Refusal::Closing, .. }));
    assert_eq!(pair.links[0].call(&request, START, after_ms(1)), Err(SendError::NotConnected));
    pair.run(START);
    assert_eq!(pair.errors[1], Some(Error::RefusedByPeer(Refusal::Closing)));
}

#[test]
fn unknown_message_bodies_are_not_buffered() {
    let mut pair = Pair::connected();
    let mut bytes = BytesMut::new();
    let stream = StreamId::for_key(Class::Request, 0).number();
    frame::put_header(&mut bytes, 1008, stream, 0x1fff);
    bytes.extend_from_slice(&(limits::PEER_MESSAGE_BYTES_MAX as u32).to_be_bytes());
    bytes.resize(frame::HEADER_BYTES + 1008, 0);
    pair.feed(1, &bytes, START);
    assert_eq!((pair.errors[1].clone(), pair.links[1].inbox.buffered_bytes()), (None, 0));
}

#[test]
fn path_is_confirmed_only_if_large_frames_pass_in_both_directions() {
    let testing = || {
        let mut pair = Pair::connected();
        pair.links[0].test_path(PathTest::SIZE, START);
        pair.links[1].test_path(PathTest::HEAVY_LOSS, START);
        pair
    };
    let mut pair = testing();
    pair.run(START);
    pair.links[0].retest_path(PathTest::HEAVY_LOSS, START);
    pair.run(START);
    assert_eq!(pair.errors, [None, None]);
    assert_eq!(pair.events, [[Received::PathConfirmed], [Received::PathConfirmed]]);

    for narrow in 0..2 {
        let mut pair = testing();
        let mut is_blocked = false;
        for now in (0..limits::PEER_IDLE_TIMEOUT_MS + 100).map(after_ms) {
            for from in 0..2 {
                _ = pair.links[from].tick(now);
                let bytes = take_all(&mut pair.links[from]);
                is_blocked |= from == narrow && bytes.len() > 9000;
                pair.feed(1 - from, if from == narrow && is_blocked { &[] } else { &bytes }, now);
            }
        }
        assert_eq!(pair.errors, [Some(Error::BadPath), Some(Error::BadPath)]);
        assert_eq!(pair.events, [vec![], vec![]]);
    }
}
