//! Drives the broker's real client connection, as the server does with sockets and threads.

use broker::{ConnectionId, Event, RequestId, Session};
use bytes::{Buf, Bytes};
use client::link::{Link, Received};
use connection::{Handshake, LoginStep, Settings, Step, Unlimited};
use types::{ControlPlaneId, Instant, limits};
use wire::{Payload, Request, Response};

pub(crate) type Connection = connection::Connection<Unlimited>;

/// Takes a new connection through the login and a `hello` with `features`. Any password opens `session`.
pub(crate) fn open(id: ConnectionId, session: Session, frame_bytes_max: usize, features: u64) -> Connection {
    let mut link = Link::new(limits::FRAME_BYTES_MAX);
    link.send(&Request::Auth { username: Some(session.user.to_string().into()), password: None }, ());
    link.send(&Request::Hello { client: None, features, software: String::new() }, ());
    let mut handshake = Handshake::new(Settings {
        frame_bytes_max,
        batch_bytes_max: limits::KAFKA_BATCH_BYTES_MAX,
        cluster_id: ControlPlaneId(1),
        is_development: false,
    });
    handshake.incoming().extend_from_slice(link.outgoing());
    assert!(matches!(handshake.step(), Ok(LoginStep::Verify(_))), "the login was refused");
    let first = RequestId { connection: id, number: 0 };
    let mut connection = handshake.accept("token".into(), session, first, Unlimited, Instant(0));
    run(&mut connection);
    link.incoming().extend_from_slice(&take_output(&mut connection));
    assert!(matches!(link.receive(), Ok(Some(Received::Response((), Response::Ok(Payload::Token(_)))))));
    assert!(matches!(link.receive(), Ok(Some(Received::Response((), Response::Ok(Payload::Hello(_)))))));
    connection
}

/// Starts every request that may start, and returns the events for the node.
pub(crate) fn run(connection: &mut Connection) -> Vec<Event> {
    loop {
        match connection.step() {
            Step::Blocked => return std::mem::take(connection.events()),
            Step::Progress => {}
            Step::Run(job) => connection.on_job_done(job.run()),
            Step::HashPassword { .. } | Step::ChangeOwnPassword { .. } => {
                unreachable!("no simulated client sets a password")
            }
        }
    }
}

pub(crate) fn take_output(connection: &mut Connection) -> Bytes {
    let (out, _) = connection.outgoing();
    out.copy_to_bytes(out.remaining())
}
