//! Gives configured users their passwords when a production node starts, if they could not log in otherwise.
//!
//! That is a user who still has a development password, and a configured administrator if no other is left. Apart from
//! these, a variable never changes a user who exists.
//!
//! It then keeps the core told of the development passwords, so that their users do not count as administrators.

use std::sync::Arc;
use std::time::Duration;

use broker::api::session::StoredHash;
use broker::{Login, Node, Reply};
use tokio::sync::oneshot;
use types::collections::{SortedMap, SortedSet};
use wire::Reason;

use super::login::request;
use super::password::is_light;
use super::{Auth, DefaultUsers, may_have_development_password};
use crate::audit::{self, Kind};
use crate::core_client::CoreClient;
use crate::driver::WeakCoreHandle;

/// How long the client ports wait. A node without a quorum goes on trying afterwards.
const STARTUP_WAIT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A restore or an import can bring a development password at any time.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Returns once the users can log in, or after `STARTUP_WAIT`.
pub(crate) async fn reinstate(users: DefaultUsers, core: WeakCoreHandle, auth: Arc<Auth>) {
    let (ready, is_ready) = oneshot::channel();
    let reinstater =
        Reinstater { users, core, auth, is_public: SortedMap::new(), reported: SortedSet::new() };
    tokio::spawn(reinstater.run(ready));
    drop(tokio::time::timeout(STARTUP_WAIT, is_ready).await);
}

struct Reinstater {
    users: DefaultUsers,
    core: WeakCoreHandle,
    auth: Arc<Auth>,
    /// For each hash that was tested, whether it is that of a development password.
    is_public: SortedMap<Arc<str>, bool>,
    reported: SortedSet<Arc<str>>,
}

enum Need {
    Reinstate(Arc<str>),
    /// None can log in, and none is configured.
    Administrator,
}

impl Reinstater {
    /// Ends with the core.
    async fn run(mut self, ready: oneshot::Sender<()>) {
        loop {
            match self.step().await {
                Ok(true) => {}
                Ok(false) | Err(Reason::ServerShutdown) => break,
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
        // The client ports wait only for the tests that are quick. The next report makes up for a failed one.
        _ = self.report(|stored| stored.is_administrator && is_light(&stored.hash)).await;
        _ = ready.send(());
        while self.core.upgrade().is_some() {
            _ = self.report(may_have_development_password).await;
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    /// Tests the suspects, and tells the core if the result has changed.
    async fn report(&mut self, is_suspect: fn(&StoredHash) -> bool) -> Result<(), Reason> {
        let all = self.core.inspect(Node::stored_hashes).await.ok_or(Reason::ServerShutdown)?;
        let current = SortedSet::from_iter(all.iter().map(|stored| &stored.hash));
        self.is_public.retain(|hash, _| current.contains(hash));
        let mut hashes = SortedSet::new();
        for stored in &all {
            if is_suspect(stored) && self.is_public(stored).await? {
                hashes.insert(stored.hash.clone());
            }
        }
        if hashes != self.reported {
            self.send(Login::Unusable { hashes: hashes.clone() }).await?;
            self.reported = hashes;
        }
        Ok(())
    }

    /// Returns whether another step may be needed.
    async fn step(&mut self) -> Result<bool, Reason> {
        if self.next_need().await?.is_none() {
            return Ok(false);
        }
        // Somebody may have chosen a password while this node was down. A login begins with a read barrier.
        let barrier = Login::Credentials { username: bytes::Bytes::new(), address: "".into() };
        if !matches!(self.send(barrier).await?, Reply::Credentials(credentials) if credentials.is_fresh) {
            return Err(Reason::StalePermissions);
        }
        match self.next_need().await? {
            Some(Need::Reinstate(user)) => {
                self.send(Login::Reinstate { username: user.clone() }).await?;
                tracing::info!(user = &*user, "default user reset to its configuration");
                audit::Event::new(Kind::PasswordChanged, "startup").with("target", &*user).emit();
                Ok(true)
            }
            Some(Need::Administrator) => {
                let advice = "production refuses the development passwords; restart with MALACHI_ADMIN_PASS";
                tracing::error!(advice, "no administrator can log in");
                Ok(false)
            }
            None => Ok(false),
        }
    }

    async fn next_need(&mut self) -> Result<Option<Need>, Reason> {
        let all = self.core.inspect(Node::stored_hashes).await.ok_or(Reason::ServerShutdown)?;
        // The core is still creating the users of a new cluster.
        if all.is_empty() {
            return Ok(None);
        }
        for stored in &all {
            if self.users.contains(&stored.user) && self.is_public(stored).await? {
                return Ok(Some(Need::Reinstate(stored.user.clone())));
            }
        }
        for stored in &all {
            if stored.is_administrator && !self.is_public(stored).await? {
                return Ok(None);
            }
        }
        Ok(Some(self.users.administrator().map_or(Need::Administrator, |name| Need::Reinstate(name.into()))))
    }

    async fn is_public(&mut self, stored: &StoredHash) -> Result<bool, Reason> {
        if let Some(is_public) = self.is_public.get(&stored.hash) {
            return Ok(*is_public);
        }
        let is_public =
            self.auth.has_development_password(stored.clone()).await.map_err(|_| Reason::Overloaded)?;
        self.is_public.insert(stored.hash.clone(), is_public);
        Ok(is_public)
    }

    /// Holds the core only meanwhile, because shutdown waits for its last client.
    async fn send(&self, login: Login) -> Result<Reply, Reason> {
        let core = self.core.upgrade().ok_or(Reason::ServerShutdown)?;
        let mut client = CoreClient::open(&core, 1).await.ok_or(Reason::ServerShutdown)?;
        request(&mut client, login).await
    }
}
