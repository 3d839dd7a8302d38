//! One side of a peer connection receives arbitrary bytes, in arbitrary pieces.
//!
//! The seeds are recorded conversations. With the recorded nonce, only the recorded identity may
//! authenticate. With a new nonce the input is a replay, and nothing may.

use bytes::{Buf, Bytes};
use peer::{Link, Message, PeerIdentity, Received, Secret, Setup, Trust};
use types::{ControlPlaneId, Incarnation, Instant, NodeId, limits};

const NOW: Instant = Instant(5);

fn identity(side: u8) -> PeerIdentity {
    PeerIdentity {
        control_plane: Some(ControlPlaneId(1)),
        cluster_name: None,
        node: NodeId(1 + u128::from(side)),
        incarnation: Incarnation(1),
        features: 0,
        name: format!("n{side}"),
        build: "0".to_owned(),
        address: String::new(),
    }
}

/// Side 0 dials, and side 1 accepts.
fn link(side: u8, is_replay: bool) -> Link {
    let trust = Trust::Secret(Secret::new(b"a secret of the cluster").unwrap());
    let nonce = [side + 2 * u8::from(is_replay); 32];
    let setup = Setup { identity: identity(side), trust, channel_binding: Bytes::new(), nonce };
    if side == 0 { Link::dial(setup, None, NOW) } else { Link::accept(setup, NOW) }
}

fn take_outgoing(link: &mut Link) -> Bytes {
    let outgoing = link.outgoing();
    outgoing.copy_to_bytes(outgoing.remaining())
}

pub(crate) fn run(input: &[u8]) -> bool {
    let [mode, piece_len, bytes @ ..] = input else { return false };
    let side = mode & 1;
    let is_replay = mode & 2 != 0;
    let mut link = link(side, is_replay);
    let mut is_up = false;
    for piece in bytes.chunks(1 + usize::from(*piece_len)) {
        take_outgoing(&mut link);
        link.incoming().extend_from_slice(piece);
        loop {
            match link.receive(NOW) {
                Ok(Some(Received::Up(peer))) => {
                    assert!(!is_replay && !is_up);
                    assert_eq!(peer.identity, identity(1 - side));
                    is_up = true;
                }
                Ok(Some(_)) => assert!(is_up, "a message was delivered before authentication"),
                Ok(None) => break,
                Err(_) => return false,
            }
        }
        assert!(is_up || link.incoming().len() < 2 * limits::PEER_HANDSHAKE_BYTES_MAX);
    }
    is_up
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut links = [link(0, false), link(1, false)];
    let mut received = vec![vec![0, 40], vec![1, 40]];
    for to in [1, 0].repeat(4) {
        let bytes = take_outgoing(&mut links[1 - to]);
        received[to].extend_from_slice(&bytes);
        links[to].incoming().extend_from_slice(&bytes);
        while let Some(event) = links[to].receive(NOW).unwrap() {
            if let Received::Up(_) = event {
                let request = Message::Job { leader_of: None, kind: 0, body: "body".into() };
                links[to].send(&Message::ClockProbe(NOW)).unwrap();
                links[to].call(&request, NOW, Instant(u64::MAX)).unwrap();
            }
        }
    }
    received
}
