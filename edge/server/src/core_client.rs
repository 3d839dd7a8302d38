//! The link between one client (a TCP connection or an HTTP request) and the core.
//!
//! It numbers the client's requests and owns the inbox for their replies. Dropping it notifies the core of
//! the disconnect.

use broker::{ConnectionId, Event, Reply, RequestId};
use connection::ClientEvent;

use crate::driver::CoreHandle;
use crate::inbox::{self, Inbox};

/// A client registered with the core. It must keep at most `in_flight_max` requests in flight.
#[derive(Debug)]
pub struct CoreClient {
    pub core: CoreHandle,
    pub id: ConnectionId,
    /// Number of the next request.
    pub(crate) next_number: u64,
    pub(crate) inbox: Inbox<ClientEvent>,
}

/// Inbox slots for messages that are not replies: one push and one end per stream, a session renewal, a
/// revocation and a flush.
const UNSOLICITED_MAX: usize = 2 * types::limits::STREAMS_PER_CONNECTION_MAX + 4;

impl CoreClient {
    /// Registers a client with the core. Returns `None` if the core has stopped.
    pub async fn open(core: &CoreHandle, in_flight_max: usize) -> Option<Self> {
        let (sender, inbox) = inbox::new(in_flight_max + UNSOLICITED_MAX);
        let id = core.connect(sender).await?;
        Some(Self { core: core.clone(), id, next_number: 0, inbox })
    }

    /// Sends one request and waits for its reply. No other request may be in flight. Returns `None` if the
    /// core has stopped or the session was revoked.
    pub async fn request(&mut self, event: impl FnOnce(RequestId) -> Event) -> Option<Reply> {
        let id = RequestId { connection: self.id, number: self.next_number };
        self.next_number += 1;
        if !self.core.send(event(id)).await {
            return None;
        }
        loop {
            match self.inbox.recv().await? {
                ClientEvent::Reply { number, reply } if number == id.number => return Some(reply),
                // A late reply to an abandoned request.
                ClientEvent::Reply { .. } => {}
                ClientEvent::SessionRevoked => return None,
                ClientEvent::Push { .. }
                | ClientEvent::StreamEnded { .. }
                | ClientEvent::PasswordHashed { .. }
                | ClientEvent::FlushInput { .. }
                | ClientEvent::Redirect
                | ClientEvent::SessionRenewed(_) => {}
            }
        }
    }
}

impl Drop for CoreClient {
    fn drop(&mut self) {
        let core = self.core.clone();
        let disconnected = Event::Disconnected(self.id);
        // A client is dropped outside the runtime only at shutdown, when the core is stopping too.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { core.send(disconnected).await });
        }
    }
}
