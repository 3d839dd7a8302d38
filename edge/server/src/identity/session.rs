//! Session tokens, issued at login and used for HTTP requests and reconnects.
//!
//! Tokens are kept in memory and are valid only on this node, until they expire, are revoked or the process
//! exits. Client protocol connections authenticate once, so only a revocation closes them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use broker::Session;
use connection::ClientEvent;
use tokio::time::Instant;

use crate::audit::{Event, Kind};
use crate::config::Values;
use crate::inbox;

/// Bytes of randomness in a token.
const TOKEN_BYTES: usize = 32;
/// Maximum live sessions. At the limit, the users with the most sessions lose their oldest.
const SESSIONS_MAX: usize = 100_000;
/// The User-Agent is truncated to this length before it is stored or compared.
const AGENT_BYTES_MAX: usize = 256;

/// The lifetime and bindings of session tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionPolicy {
    lifetime: Duration,
    bind_address: bool,
    bind_agent: bool,
    /// Sessions created from these networks are not bound to an address.
    proxies: Vec<ipnet::IpNet>,
}

/// Builds the session policy from the configuration.
pub(crate) fn session_policy(values: &Values) -> SessionPolicy {
    SessionPolicy {
        lifetime: Duration::from_secs(values.number("SESSION_TIMEOUT_SEC")),
        bind_address: values.flag("SESSION_IP_BINDING"),
        bind_agent: values.flag("SESSION_UA_BINDING"),
        proxies: values.networks("TRUSTED_PROXY_RANGES"),
    }
}

/// Why a token was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    Unknown,
    Expired,
    /// The token was issued to another address or User-Agent. The session remains valid.
    BindingMismatch,
}

impl TokenError {
    /// The reason code sent to the client.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "invalid_session",
            Self::Expired => "session_expired",
            Self::BindingMismatch => "session_hijack_attempt",
        }
    }
}

type Token = [u8; TOKEN_BYTES];

#[derive(Debug)]
struct Entry {
    session: Session,
    /// The address that logged in.
    address: IpAddr,
    is_address_bound: bool,
    is_resumable: bool,
    agent: Option<Vec<u8>>,
    expires_at: Instant,
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<Token, Entry>,
    /// The client protocol connections, with their tokens. Closed ones are removed before the list grows.
    connections: Vec<(Token, inbox::Handle<ClientEvent>)>,
}

/// Every live session of this node.
#[derive(Debug)]
pub struct Sessions {
    policy: SessionPolicy,
    table: Mutex<Table>,
}

impl Sessions {
    pub(crate) fn new(policy: SessionPolicy) -> Self {
        Self { policy, table: Mutex::default() }
    }

    /// Creates a session and returns its token, 43 random base64url characters. `address` must be in
    /// canonical form.
    pub fn create(
        &self,
        session: Session,
        address: IpAddr,
        agent: &[u8],
        now: Instant,
    ) -> Result<String, getrandom::Error> {
        let mut token = [0; TOKEN_BYTES];
        getrandom::fill(&mut token)?;
        let proxied = self.policy.proxies.iter().any(|network| network.contains(&address));
        let entry = Entry {
            session,
            address,
            is_address_bound: self.policy.bind_address && !proxied,
            is_resumable: false,
            agent: self.policy.bind_agent.then(|| truncate(agent).to_vec()),
            expires_at: now + self.policy.lifetime,
        };
        let event = entry.event(Kind::SessionCreated, "create_session", &token).client(address);
        event.with("ip_binding_disabled", !entry.is_address_bound).emit();
        let mut table = self.lock();
        if table.entries.len() >= SESSIONS_MAX {
            table.make_room();
        }
        table.entries.insert(token, entry);
        Ok(URL_SAFE_NO_PAD.encode(token))
    }

    /// Makes a session end at `deadline`, unless it ends earlier.
    pub(crate) fn shorten(&self, token: &[u8], deadline: Instant) {
        let mut table = self.lock();
        if let Some(entry) = decode(token).and_then(|token| table.entries.get_mut(&token)) {
            entry.expires_at = entry.expires_at.min(deadline);
        }
    }

    /// Returns the session for `token` if it is unexpired and its bindings match.
    pub fn validate(
        &self,
        token: &[u8],
        address: IpAddr,
        agent: &[u8],
        now: Instant,
    ) -> Result<Session, TokenError> {
        let bytes = decode(token).ok_or(TokenError::Unknown)?;
        let mut table = self.lock();
        let entry = table.entries.get(&bytes).ok_or(TokenError::Unknown)?;
        let event = |kind| entry.event(kind, "validate_session", &bytes).client(address);
        let mismatch = entry.mismatch(address, agent);
        if !mismatch.is_empty() {
            event(Kind::SessionHijackAttempt)
                .with("session_ip", entry.address.to_string())
                .with("request_ip", address.to_string())
                .with("mismatch", mismatch.clone())
                .emit();
        }
        if entry.expires_at < now {
            event(Kind::SessionExpired).emit();
            table.entries.remove(&bytes);
            return Err(TokenError::Expired);
        }
        if mismatch.is_empty() { Ok(entry.session.clone()) } else { Err(TokenError::BindingMismatch) }
    }

    /// Registers a client protocol connection that must close when `token` is revoked. `is_resumable` lets
    /// later connections log in with the token.
    pub(crate) fn attach(&self, token: &[u8], inbox: inbox::Handle<ClientEvent>, is_resumable: bool) {
        let Some(token) = decode(token) else { return };
        let mut table = self.lock();
        let Some(entry) = table.entries.get_mut(&token) else {
            inbox.try_send(ClientEvent::SessionRevoked);
            return;
        };
        entry.is_resumable = is_resumable;
        if table.connections.len() == table.connections.capacity() {
            table.connections.retain(|(_, inbox)| !inbox.is_closed());
        }
        table.connections.push((token, inbox));
    }

    /// Like [`validate`](Self::validate), for a new client protocol connection.
    pub(super) fn resume(&self, token: &[u8], address: IpAddr, now: Instant) -> Result<Session, TokenError> {
        let is_resumable =
            decode(token).and_then(|token| Some(self.lock().entries.get(&token)?.is_resumable));
        if is_resumable == Some(true) {
            self.validate(token, address, b"", now)
        } else {
            Err(TokenError::Unknown)
        }
    }

    pub fn expires_at(&self, token: &[u8]) -> Option<Instant> {
        self.lock().entries.get(&decode(token)?).map(|entry| entry.expires_at)
    }

    /// Revokes one token at the request of `client`.
    pub fn remove(&self, token: &[u8], client: IpAddr) {
        if let Some((token, entry)) = decode(token).and_then(|token| self.lock().entries.remove_entry(&token))
        {
            entry.event(Kind::SessionRevoked, "revoke_session", &token).client(client).emit();
            for (_, inbox) in self.lock().connections.extract_if(.., |(used, _)| *used == token) {
                inbox.try_send(ClientEvent::SessionRevoked);
            }
        }
    }

    /// Revokes the user's sessions with a revision below `revision`.
    pub(crate) fn revoke(&self, user: &str, revision: u64) {
        let is_valid = |session: &Session| &*session.user != user || session.revision >= revision;
        let count = self.lock().entries.extract_if(|_, entry| !is_valid(&entry.session)).count();
        if count > 0 {
            let event = Event::new(Kind::SessionRevoked, "revoke_all_sessions").user(user);
            event.with("session_count", count).emit();
        }
    }

    /// Evicts expired sessions.
    pub(crate) fn sweep(&self, now: Instant) {
        let mut table = self.lock();
        let Table { entries, connections } = &mut *table;
        entries.retain(|_, entry| entry.expires_at >= now);
        connections.retain(|(_, inbox)| !inbox.is_closed());
    }

    pub fn count(&self) -> usize {
        self.lock().entries.len()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    /// The bindings that a request violates.
    fn mismatch(&self, address: IpAddr, agent: &[u8]) -> Vec<&'static str> {
        let ip = self.is_address_bound && self.address != address;
        let user_agent = self.agent.as_ref().is_some_and(|bound| bound != truncate(agent));
        ip.then_some("ip").into_iter().chain(user_agent.then_some("user_agent")).collect()
    }

    /// An audit event that identifies the session by the first 8 characters of its token.
    fn event(&self, kind: Kind, action: &'static str, token: &Token) -> Event<'_> {
        let prefix = URL_SAFE_NO_PAD.encode(&token[..6]);
        Event::new(kind, action).user(&self.session.user).with("token_prefix", prefix)
    }
}

impl Table {
    /// Evicts a tenth of the sessions, so that the scan is rare: those with the most newer ones of their
    /// user.
    fn make_room(&mut self) {
        let mut newest_first = Vec::from_iter(&self.entries);
        newest_first.sort_unstable_by_key(|(_, entry)| std::cmp::Reverse(entry.expires_at));
        let mut counts = HashMap::<&str, usize>::new();
        let mut ranked = Vec::from_iter(newest_first.into_iter().map(|(token, entry)| {
            let count = counts.entry(&entry.session.user).or_default();
            *count += 1;
            (*count, *token)
        }));
        for (_, token) in ranked.select_nth_unstable(SESSIONS_MAX / 10 * 9).2 {
            self.entries.remove(token);
        }
    }
}

fn decode(text: &[u8]) -> Option<Token> {
    let mut token = [0; TOKEN_BYTES];
    (URL_SAFE_NO_PAD.decode_slice(text, &mut token) == Ok(TOKEN_BYTES)).then_some(token)
}

fn truncate(agent: &[u8]) -> &[u8] {
    &agent[..agent.len().min(AGENT_BYTES_MAX)]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn policy() -> SessionPolicy {
        let proxies = vec!["10.0.0.0/8".parse().unwrap()];
        SessionPolicy { lifetime: Duration::from_secs(60), bind_address: true, bind_agent: false, proxies }
    }

    fn session(user: &str, revision: u64) -> Session {
        Session::new(user.into(), revision)
    }

    const CLIENT_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const OTHER_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    #[test]
    fn token_is_43_characters_and_valid_until_expiry() {
        let sessions = Sessions::new(policy());
        let now = Instant::now();
        let first = sessions.create(session("alice", 1), CLIENT_IP, b"", now).unwrap();
        let second = sessions.create(session("bob", 1), CLIENT_IP, b"", now).unwrap();
        assert!(first.len() == 43 && first != second);
        assert!(first.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'));
        let validate = |token: &str, address, now| sessions.validate(token.as_bytes(), address, b"x", now);
        assert_eq!(validate(&first, CLIENT_IP, now), Ok(session("alice", 1)));
        let end = now + Duration::from_secs(60);
        assert_eq!(validate(&first, OTHER_IP, now), Err(TokenError::BindingMismatch));
        assert_eq!(validate(&first, CLIENT_IP, end), Ok(session("alice", 1)), "the expiry time is inclusive");
        let after = end + Duration::from_millis(1);
        assert_eq!(validate(&first, CLIENT_IP, after), Err(TokenError::Expired));
        assert_eq!(validate(&first, CLIENT_IP, after), Err(TokenError::Unknown));
        for bad in ["", "x", &first[..42], &format!("{first}x"), &"!".repeat(43)] {
            assert_eq!(validate(bad, CLIENT_IP, now), Err(TokenError::Unknown), "{bad}");
        }
        sessions.sweep(after);
        assert_eq!(sessions.count(), 0);
    }

    #[test]
    fn bindings_are_fixed_at_login() {
        let bound = SessionPolicy { bind_agent: true, ..policy() };
        let sessions = Sessions::new(bound);
        let now = Instant::now();
        let proxied = IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 2, 3));
        let token = sessions.create(session("alice", 1), proxied, b"agent", now).unwrap();
        let validate = |address, agent: &[u8]| sessions.validate(token.as_bytes(), address, agent, now);
        assert!(validate(OTHER_IP, b"agent").is_ok(), "a proxied session is not bound to an address");
        assert_eq!(validate(proxied, b"other"), Err(TokenError::BindingMismatch));
    }

    #[test]
    fn revoking_ends_older_sessions_of_one_user() {
        let sessions = Sessions::new(policy());
        let now = Instant::now();
        let create = |user, revision| sessions.create(session(user, revision), CLIENT_IP, b"", now).unwrap();
        let old = create("alice", 1);
        let new = create("alice", 2);
        let other = create("bob", 1);
        sessions.revoke("alice", 2);
        let validate = |token: &str| sessions.validate(token.as_bytes(), CLIENT_IP, b"", now);
        assert_eq!(validate(&old), Err(TokenError::Unknown));
        assert!(validate(&new).is_ok() && validate(&other).is_ok());
    }

    #[test]
    fn full_table_evicts_the_oldest_sessions_of_the_user_with_the_most() {
        let sessions = Sessions::new(policy());
        let now = Instant::now();
        let other = sessions.create(session("alice", 1), CLIENT_IP, b"", now).unwrap();
        let first = sessions.create(session("bob", 1), CLIENT_IP, b"", now).unwrap();
        let now = now + Duration::from_secs(1);
        for _ in 0..SESSIONS_MAX {
            sessions.create(session("bob", 1), CLIENT_IP, b"", now).unwrap();
        }
        assert!(sessions.count() <= SESSIONS_MAX);
        assert!(sessions.validate(other.as_bytes(), CLIENT_IP, b"", now).is_ok());
        assert_eq!(sessions.validate(first.as_bytes(), CLIENT_IP, b"", now), Err(TokenError::Unknown));
    }
}
