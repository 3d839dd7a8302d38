//! Charges the bodies of an HTTP connection to its user, and detects a client that does not read them.

use std::net::IpAddr;
use std::sync::Arc;

use broker::budget::{Account, Charge};
use bytes::Bytes;
use server::budget::UserBudget;
use tokio::sync::watch;

/// Request bodies up to this size are part of the cost of a connection.
const FREE_BODY_BYTES: usize = 16 * 1024;

/// A request extension. Clones refer to the same connection.
#[derive(Clone, Debug)]
pub(super) struct ConnectionBudget(watch::Sender<State>);

#[derive(Debug)]
struct State {
    /// The user who last authenticated on the connection.
    user: Arc<UserBudget>,
    request_body: Charge,
    /// Response bytes that have not reached the socket, charged to the core's reply pool.
    unsent: Charge,
}

impl ConnectionBudget {
    pub(super) fn new(anonymous: Arc<UserBudget>) -> Self {
        let (request_body, unsent) = Default::default();
        Self(watch::Sender::new(State { user: anonymous, request_body, unsent }))
    }

    pub(super) fn set_user(&self, user: Arc<UserBudget>) {
        self.0.send_modify(|state| state.user = user);
    }

    /// Waits for the memory for a request body, and holds it until [`finish_request`](Self::finish_request).
    pub(super) async fn reserve_body(&self, bytes: usize) {
        if bytes > FREE_BODY_BYTES {
            let user = self.0.borrow().user.clone();
            let charge = user.requests(bytes).take(bytes).await;
            self.0.send_modify(|state| state.request_body = charge);
        }
    }

    pub(super) fn finish_request(&self) {
        self.0.send_modify(|state| state.request_body.resize(0));
    }

    /// Charges `bytes` to `account` until the result has been written and dropped.
    pub(super) fn track(&self, bytes: Bytes, account: Option<&Account>) -> Bytes {
        let Some(account) = account else { return bytes };
        self.0.send_modify(|state| state.unsent = account.take(state.unsent.amount() + bytes.len()));
        Bytes::from_owner(Unsent(bytes, self.clone()))
    }

    /// Resolves when the connection must close, because tracked bytes have been unsent for too long.
    pub(super) async fn slow_reader(&self, client: IpAddr) {
        let mut changes = self.0.subscribe();
        loop {
            let (user, bytes, account) = {
                let state = changes.borrow_and_update();
                (state.user.clone(), state.unsent.amount(), state.unsent.account().cloned())
            };
            tokio::select! {
                _ = changes.changed() => {}
                () = user.slow_reader(client, bytes, account.as_ref()), if bytes > 0 => return,
            }
        }
    }
}

struct Unsent(Bytes, ConnectionBudget);

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.1.0.send_modify(|state| state.unsent.resize(state.unsent.amount() - self.0.len()));
    }
}
