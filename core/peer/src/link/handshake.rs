//! The mutual authentication handshake: two size-limited frames in each direction, under a deadline.
//!
//! ```text
//!     dialer                       acceptor
//!      hello ────────────────────▶ validate
//!   validate ◀──────────────────── hello
//!      proof ────────────────────▶ verify; up
//! verify; up ◀──────────────────── proof
//! ```
//!
//! The dialer sends its proof first, so an attacker who connects gets no MAC to brute-force the secret with.
//! Cheap checks run first: version, authentication method, cluster and node id. A refusal reveals only its
//! number.

use bytes::Bytes;
use types::{Instant, NodeId};

use super::frame::ConnectionFrame;
use super::{Error, Setup};
use crate::auth::{Role, Transcript};
use crate::hello::{Hello, HelloError, Peer, VERSIONS, common_version};
use crate::refusal::Refusal;

#[derive(Debug)]
pub(super) struct Handshake {
    setup: Setup,
    role: Role,
    deadline: Instant,
    /// The node this side dialed, if known.
    expected_peer: Option<NodeId>,
    /// This side's encoded hello.
    local_hello: Bytes,
    peer_hello: Option<(Bytes, Hello)>,
}

/// The result of processing a handshake frame.
#[derive(Debug)]
pub(super) enum Step {
    /// Send this frame and continue.
    Send(ConnectionFrame),
    /// The peer has authenticated. Send the frame, if any, so that it can authenticate this side.
    Up(Option<ConnectionFrame>, Peer),
}

impl Handshake {
    /// Starts the handshake. For the dialer, also returns the hello to send.
    pub(super) fn start(
        setup: Setup,
        role: Role,
        expected_peer: Option<NodeId>,
        deadline: Instant,
    ) -> (Self, Option<ConnectionFrame>) {
        assert!(
            setup.identity.is_valid(),
            "the local name, build and address must be validated by the caller"
        );
        let hello = Hello {
            versions: VERSIONS,
            authentication: setup.trust.authentication(),
            nonce: setup.nonce,
            identity: setup.identity.clone(),
            expected_peer,
        };
        let local_hello = hello.encode();
        let first_frame = (role == Role::Dialer).then(|| ConnectionFrame::Hello(local_hello.clone()));
        (Self { setup, role, deadline, expected_peer, local_hello, peer_hello: None }, first_frame)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(super) fn on_frame(&mut self, frame: ConnectionFrame) -> Result<Step, Error> {
        match (frame, &self.peer_hello) {
            (ConnectionFrame::Refused(reason), _) => Err(refused_by_peer(reason)),
            (ConnectionFrame::Hello(bytes), None) => self.on_hello(bytes),
            (ConnectionFrame::Proof(proof), Some(_)) => self.on_proof(&proof),
            _ => Err(Error::Malformed("unexpected frame during the handshake")),
        }
    }

    fn on_hello(&mut self, bytes: Bytes) -> Result<Step, Error> {
        let remote = Hello::decode(bytes.clone()).map_err(|error| match error {
            HelloError::Malformed(_) => Error::Malformed("undecodable hello"),
            HelloError::NoCommonVersion(_, highest) if highest < VERSIONS.0 => {
                refusal_error(Refusal::Version, format!("the peer {}", types::TOO_OLD))
            }
            HelloError::NoCommonVersion(lowest, highest) => {
                let local = format_versions(VERSIONS);
                let remote = format_versions((lowest, highest));
                refusal_error(
                    Refusal::Version,
                    format!("peer supports protocol version {remote}, this build {local}"),
                )
            }
        })?;
        self.validate_hello(&remote)?;
        self.peer_hello = Some((bytes, remote));
        Ok(Step::Send(match self.role {
            Role::Acceptor => ConnectionFrame::Hello(self.local_hello.clone()),
            Role::Dialer => {
                ConnectionFrame::Proof(self.transcript().prove(self.setup.trust.secret(), self.role))
            }
        }))
    }

    /// Runs the checks that do not need an authenticated peer.
    fn validate_hello(&self, remote: &Hello) -> Result<(), Error> {
        let local = &self.setup.identity;
        let peer = &remote.identity;
        let method = self.setup.trust.authentication();
        if remote.authentication != method {
            let detail = format!("peer uses {}, but this node uses {method}", remote.authentication);
            return Err(refusal_error(Refusal::Authentication, detail));
        }
        if let (Some(a), Some(b)) = (local.control_plane, peer.control_plane)
            && a != b
        {
            return Err(refusal_error(
                Refusal::ControlPlane,
                format!("{} belongs to cluster {b}, but this node belongs to {a}", peer.name),
            ));
        }
        if peer.node == local.node {
            let detail = format!("{} at {:?} has this node's id {}", peer.name, peer.address, peer.node);
            return Err(refusal_error(Refusal::SameNode, detail));
        }
        let (expected_peer, actual) = match self.role {
            Role::Dialer => (self.expected_peer, peer.node),
            Role::Acceptor => (remote.expected_peer, local.node),
        };
        match expected_peer {
            Some(expected_peer) if expected_peer != actual => Err(refusal_error(
                Refusal::UnexpectedNode,
                format!("expected node {expected_peer}, but reached {actual}"),
            )),
            Some(_) | None => Ok(()),
        }
    }

    fn on_proof(&mut self, proof: &[u8]) -> Result<Step, Error> {
        let secret = self.setup.trust.secret();
        if !self.transcript().verify(secret, self.role.other(), proof) {
            let name =
                self.peer_hello.as_ref().map(|(_, hello)| hello.identity.name.as_str()).unwrap_or_default();
            let detail =
                format!("{name} sent a proof that does not match this node's secret and channel binding");
            return Err(refusal_error(Refusal::Secret, detail));
        }
        let reply = match self.role {
            Role::Acceptor => Some(ConnectionFrame::Proof(self.transcript().prove(secret, self.role))),
            Role::Dialer => None,
        };
        let (_, hello) = self.peer_hello.take().expect("the hello precedes the proof");
        let version = common_version(VERSIONS, hello.versions).expect("checked when the hello was decoded");
        Ok(Step::Up(reply, Peer { identity: hello.identity, version }))
    }

    fn transcript(&self) -> Transcript<'_> {
        let remote = self.peer_hello.as_ref().map(|(bytes, _)| &bytes[..]).unwrap_or_default();
        let (dialer, acceptor) = match self.role {
            Role::Dialer => (&self.local_hello[..], remote),
            Role::Acceptor => (remote, &self.local_hello[..]),
        };
        Transcript { binding: &self.setup.channel_binding, dialer, acceptor }
    }
}

fn refusal_error(refusal: Refusal, detail: String) -> Error {
    Error::Refused { refusal, detail }
}

/// Converts the number in a peer's refusal frame to an error.
pub(super) fn refused_by_peer(reason: u16) -> Error {
    match Refusal::from_number(reason) {
        Some(Refusal::BadPath) => Error::BadPath,
        known => known.map_or(Error::UnknownRefusal(reason), Error::RefusedByPeer),
    }
}

fn format_versions((lowest, highest): (u16, u16)) -> String {
    if lowest == highest { lowest.to_string() } else { format!("{lowest} to {highest}") }
}
