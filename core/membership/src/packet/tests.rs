//! Round-trip and golden-byte tests for packets.

use foca::{Header, Member, Message, State};
use proptest::prelude::*;
use types::{Incarnation, NodeId};

use super::*;
use crate::digest::Digest;
use crate::engine::Identity;

fn identity(node: u128) -> Identity {
    let address = Address::new(format!("node-{node}:4043").as_bytes()).unwrap();
    Identity { node: NodeId(node), incarnation: Incarnation(40 + u64::try_from(node).unwrap()), address }
}

fn codec() -> PacketCodec {
    PacketCodec { key: Key::from_secret(b"secret", 9), control_plane: 9 }
}

fn message() -> impl Strategy<Value = Message<Identity>> {
    let other = (1_u128..9).prop_map(identity);
    prop_oneof![
        any::<u8>().prop_map(Message::Ping),
        any::<u8>().prop_map(Message::Ack),
        (other.clone(), any::<u8>())
            .prop_map(|(target, probe_number)| Message::PingReq { target, probe_number }),
        (other.clone(), any::<u8>())
            .prop_map(|(origin, probe_number)| Message::IndirectPing { origin, probe_number }),
        (other.clone(), any::<u8>())
            .prop_map(|(target, probe_number)| Message::IndirectAck { target, probe_number }),
        (other, any::<u8>())
            .prop_map(|(origin, probe_number)| Message::ForwardedAck { origin, probe_number }),
        Just(Message::Announce),
        Just(Message::Feed),
        Just(Message::Gossip),
        Just(Message::TurnUndead),
    ]
}

fn info() -> impl Strategy<Value = MemberInfo> {
    (1_u128..9, 0_u64..100, any::<u32>(), "[a-z]{0,20}", any::<u64>()).prop_map(
        |(node, incarnation, version, name, hash)| MemberInfo {
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            version,
            name: name.into(),
            digest: Digest { attributes: hash, led_count: version, ..Digest::default() },
        },
    )
}

proptest! {
    #[test]
    fn engine_message_round_trips(message in message(), states in proptest::collection::vec((1_u128..9, any::<u16>(), 0_usize..3), 0..9)) {
        let local = identity(1);
        let header = Header { src: identity(2), src_incarnation: 3, dst: local.clone(), message };
        let members = states.into_iter().map(|(node, refutations, state)| {
            Member::new(identity(node), refutations, [State::Alive, State::Suspect, State::Down][state])
        });
        let has_members = !matches!(header.message, Message::Announce | Message::TurnUndead);
        let members = members.filter(|_| has_members).collect();
        let engine_message = EngineMessage { header, members };
        prop_assert_eq!(EngineMessage::decode(engine_message.encode(), &local), Ok(engine_message));
    }

    #[test]
    fn envelope_round_trips(sequence in any::<u64>(), suspected in any::<Option<u16>>(), engine in proptest::collection::vec(any::<u8>(), 0..900), infos in proptest::collection::vec(info(), 0..4)) {
        let packet = Packet::Gossip(Envelope { sequence, suspected, engine: engine.into(), infos });
        prop_assert_eq!(codec().decode(codec().encode(&packet)), Ok(packet));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        // Sign the bytes, so that they get past the header and the MAC.
        for kind in [1, 2] {
            let mut packet = [b"ML\x01", &[kind][..], &9u128.to_be_bytes(), &bytes].concat();
            let mac = codec().key.mac(&packet).finalize().into_bytes();
            packet.extend_from_slice(&mac[..MAC_BYTES]);
            prop_assert_ne!(codec().decode(packet.into()), Err(PacketError::Mac));
        }
        let _ = EngineMessage::decode(bytes.into(), &identity(1));
    }
}

#[test]
fn wildcard_destination_is_valid_only_for_announce() {
    let local = identity(1);
    let wildcard = Identity { node: ANY_NODE, ..identity(1) };
    let engine_message = |message| EngineMessage {
        header: Header { src: identity(2), src_incarnation: 0, dst: wildcard.clone(), message },
        members: vec![],
    };
    let decoded = EngineMessage::decode(engine_message(Message::Announce).encode(), &local).unwrap();
    assert_eq!(decoded.header.dst, local);
    let decoded = EngineMessage::decode(engine_message(Message::Gossip).encode(), &local).unwrap();
    assert_eq!(decoded.header.dst.node, ANY_NODE);
}

#[test]
fn conflict_packet_matches_golden_bytes() {
    let conflict = Conflict {
        node: NodeId(2),
        incarnation: Incarnation(3),
        kept_incarnation: Incarnation(4),
        kept: Address::new(b"a:1").unwrap(),
    };
    let bytes = codec().encode(&Packet::Conflict(conflict.clone()));
    let expected = b"ML\x01\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\
        \0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\x03a:1";
    assert_eq!(bytes[..bytes.len() - MAC_BYTES], expected[..]);
    assert_eq!(hex(&bytes[bytes.len() - MAC_BYTES..]), "9a602797c684a3e66d89c422779bc404");
    assert_eq!(codec().decode(bytes), Ok(Packet::Conflict(conflict)));
}

#[test]
fn gossip_packet_matches_golden_bytes() {
    let header = Header { src: identity(2), src_incarnation: 1, dst: identity(1), message: Message::Ping(7) };
    let engine =
        EngineMessage { header, members: vec![Member::new(identity(3), 5, State::Suspect)] }.encode();
    let name = "n".into();
    let digest = Digest { ring_version: 1, attributes: 2, capabilities: 3, led_count: 4, led: 5 };
    let info = MemberInfo { node: NodeId(2), incarnation: Incarnation(42), version: 6, name, digest };
    let packet = Packet::Gossip(Envelope { sequence: 8, suspected: Some(9), engine, infos: vec![info] });
    let bytes = codec().encode(&packet);
    let expected = [
        "0000000000000008",
        "010009",
        "006b",
        // Header: source, destination, kind.
        "000000000000000000000000000000020000",
        "00000000002a000b6e6f64652d323a343034330001",
        "000000000000000000000000000000010000000000000029",
        "0107",
        // One member.
        "0001",
        "00000000000000000000000000000003000000000000002b000b6e6f64652d333a34303433000502",
        // One digest.
        "00000000000000000000000000000002000000000000002a00000006",
        "016e",
        "000000000000000100000000000000020000000000000003000000040000000000000005",
    ];
    assert_eq!(hex(&bytes[20..bytes.len() - MAC_BYTES]), expected.concat());
    assert_eq!(codec().decode(bytes), Ok(packet));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
