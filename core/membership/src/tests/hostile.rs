//! Forged, replayed, oversized and malformed packets.

use bytes::{BufMut, Bytes, BytesMut};
use foca::{Header, Member, Message, State};
use proptest::prelude::*;
use types::{Incarnation, Instant, NodeId, limits};

use super::harness::{CONTROL_PLANE, Cluster, address, config, key};
use crate::engine::Identity;
use crate::packet::{EngineMessage, Envelope, Packet, PacketCodec};
use crate::{Action, Event, Key, Membership, Status};

fn codec(key: Key, control_plane: u128) -> PacketCodec {
    PacketCodec { key, control_plane }
}

fn identity(node: u128, at: &str, incarnation: u64) -> Identity {
    Identity { node: NodeId(node), incarnation: Incarnation(incarnation), address: address(at) }
}

fn gossip(from: &Identity, to: &Identity, members: Vec<Member<Identity>>, sequence: u64) -> Packet {
    let header = Header { src: from.clone(), src_incarnation: 0, dst: to.clone(), message: Message::Gossip };
    let engine = EngineMessage { header, members }.encode();
    Packet::Gossip(Envelope { sequence, suspected: None, engine, infos: vec![] })
}

/// Delivers a packet and returns the resulting actions, without wakeups.
fn deliver(process: &mut Membership, bytes: Bytes) -> Vec<Action> {
    let mut out = Vec::new();
    process.step(Instant(2_000_000), Event::Packet(bytes), &mut out);
    out.retain(|action| !matches!(action, Action::WakeAt(_)));
    out
}

fn started() -> Membership {
    let mut process = Membership::new(config(1, "a1:1", 10), 5);
    process.step(Instant(1_000_000), Event::Start, &mut Vec::new());
    process
}

#[test]
fn unauthenticated_packets_are_counted_and_ignored() {
    let mut process = started();
    let local = identity(1, "a1:1", 10);
    let other = identity(2, "a2:1", 10);
    let packet = gossip(&other, &local, vec![], 0);
    for key in [Key::from_secret(b"wrong", CONTROL_PLANE), Key::without_secret(CONTROL_PLANE)] {
        assert_eq!(deliver(&mut process, codec(key, CONTROL_PLANE).encode(&packet)), []);
    }
    assert_eq!(deliver(&mut process, codec(key(), 78).encode(&packet)), []);
    let good = codec(key(), CONTROL_PLANE).encode(&packet);
    assert_eq!(deliver(&mut process, good.slice(..good.len() - 1)), []);
    assert_eq!(deliver(&mut process, Bytes::from_static(b"hello")), []);
    assert_eq!(deliver(&mut process, Bytes::from(vec![0; 65_000])), []);
    let counters = process.counters();
    assert_eq!(
        (counters.wrong_key, counters.other_control_plane, counters.foreign, counters.received),
        (3, 1, 2, 0)
    );
    assert_eq!(process.members().count(), 0);
    assert!(!deliver(&mut process, good).is_empty(), "the valid packet is accepted");
    assert_eq!(process.members().count(), 1);
}

#[test]
fn replayed_packet_is_ignored() {
    let mut process = started();
    let local = identity(1, "a1:1", 10);
    let other = identity(2, "a2:1", 10);
    let bytes = codec(key(), CONTROL_PLANE).encode(&gossip(&other, &local, vec![], 7));
    deliver(&mut process, bytes.clone());
    assert_eq!(deliver(&mut process, bytes), []);
    assert_eq!((process.counters().received, process.counters().stale), (1, 1));
}

#[test]
fn member_table_is_bounded() {
    let mut process = started();
    let local = identity(1, "a1:1", 10);
    let other = identity(2, "a2:1", 10);
    for batch in 0..300_u64 {
        let members = (0..10)
            .map(|number| Member::alive(identity(u128::from(100 + batch * 10 + number), "somewhere:1", 1)));
        let bytes = codec(key(), CONTROL_PLANE).encode(&gossip(&other, &local, members.collect(), batch));
        deliver(&mut process, bytes);
    }
    assert_eq!(process.members().count(), limits::MEMBERS_MAX);
    assert!(process.table_sizes().pending_updates <= limits::MEMBERS_MAX);
    // The table is full, so a new node gets in only after a member dies.
    let third = identity(3, "a3:1", 10);
    let try_join = |process: &mut Membership, sequence| {
        deliver(process, codec(key(), CONTROL_PLANE).encode(&gossip(&third, &local, vec![], sequence)));
        process.member(NodeId(3)).is_some()
    };
    assert!(!try_join(&mut process, 1));
    let dead = Member::down(identity(100, "somewhere:1", 1));
    deliver(&mut process, codec(key(), CONTROL_PLANE).encode(&gossip(&other, &local, vec![dead], 300)));
    assert!(try_join(&mut process, 2));
    assert_eq!(process.members().count(), limits::MEMBERS_MAX);
    assert_eq!(process.member(NodeId(100)), None);
}

#[test]
fn stale_update_is_ignored() {
    let mut process = started();
    let local = identity(1, "a1:1", 10);
    let other = identity(2, "a2:1", 10);
    let send_update = |process: &mut Membership, member, sequence| {
        deliver(process, codec(key(), CONTROL_PLANE).encode(&gossip(&other, &local, vec![member], sequence)))
    };
    send_update(&mut process, Member::alive(identity(3, "a3:1", 50)), 1);
    for state in [State::Alive, State::Suspect, State::Down] {
        for addr in ["a3:1", "b3:1"] {
            send_update(&mut process, Member::new(identity(3, addr, 49), 9, state), 2);
        }
    }
    let view = process.member(NodeId(3)).unwrap();
    assert_eq!((view.incarnation.0, view.status, view.address.as_str()), (50, Status::Alive, "a3:1"));
}

#[test]
fn every_packet_fits_its_limits() {
    let long = "x".repeat(limits::NODE_ADDRESS_BYTES_MAX - 4);
    let mut cluster = Cluster::new();
    let at = |node: u128| format!("{node:02}{long}:1");
    for node in 1..=12 {
        let mut config = config(node, &at(node), 10);
        config.name = "n".repeat(limits::NODE_NAME_BYTES_MAX).into();
        cluster.start(config, &[&at(1)]);
    }
    // Encoding asserts the size of every packet.
    cluster.run_until(60, |cluster| {
        cluster.processes.values().all(|process| {
            process.members().filter(|m| m.status == Status::Alive && m.digest.is_some()).count() == 11
        })
    });
}

/// Builds a packet with an arbitrary body and a valid MAC.
fn signed_packet(kind: u8, body: &[u8]) -> Bytes {
    use hmac::Mac;
    let mut bytes = BytesMut::new();
    bytes.put_u16(u16::from_be_bytes(*b"ML"));
    bytes.put_u8(1);
    bytes.put_u8(kind);
    bytes.put_u128(CONTROL_PLANE);
    bytes.put_slice(body);
    let mac = key().mac(&bytes).finalize().into_bytes();
    bytes.put_slice(&mac[..16]);
    bytes.freeze()
}

proptest! {
    #[test]
    fn arbitrary_signed_bytes_are_harmless(kind in 0_u8..4, body in proptest::collection::vec(any::<u8>(), 0..1300)) {
        let mut process = started();
        deliver(&mut process, signed_packet(kind, &body));
        prop_assert!(process.members().count() <= limits::MEMBERS_MAX);
    }

    /// Valid packets with mutated bytes and a recomputed MAC, as a buggy node might send.
    #[test]
    fn corrupt_signed_packets_are_harmless(
        changes in proptest::collection::vec((0_usize..200, any::<u8>()), 1..6),
        states in proptest::collection::vec((1_u128..6, 8_u64..12, 0_u16..3, 0_u8..3), 0..6),
    ) {
        let mut process = started();
        let local = identity(1, "a1:1", 10);
        let other = identity(2, "a2:1", 10);
        let members = states.into_iter().map(|(node, incarnation, refutations, state)| {
            let state = [State::Alive, State::Suspect, State::Down][usize::from(state)];
            Member::new(identity(node, &format!("a{node}:1"), incarnation), refutations, state)
        });
        let good = codec(key(), CONTROL_PLANE).encode(&gossip(&other, &local, members.collect(), 0));
        deliver(&mut process, good.clone());
        let mut body = good[20..good.len() - 16].to_vec();
        for (at, byte) in changes {
            let at = at % body.len();
            body[at] = byte;
        }
        deliver(&mut process, signed_packet(1, &body));
        for at in 0..200 {
            process.step(Instant(2_000_000 + at * 100_000), Event::Timer, &mut Vec::new());
        }
        prop_assert!(process.members().count() < 20);
    }
}
