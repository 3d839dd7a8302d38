//! Session tokens, issued at login and used for HTTP requests.
//!
//! Tokens are kept in memory and are valid only on this node, until they expire, are revoked or the process
//! exits. Client protocol connections authenticate once, at login, and do not use them.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use broker::Session;
use tokio::time::Instant;

use super::network::Network;
use crate::config::Values;

/// Bytes of randomness in a token.
const TOKEN_BYTES: usize = 32;
/// Maximum live sessions. At the limit, the oldest is evicted.
const SESSIONS_MAX: usize = 100_000;
/// The User-Agent is truncated to this length before it is stored or compared.
const AGENT_BYTES_MAX: usize = 256;

/// The lifetime and bindings of session tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SessionPolicy {
    lifetime: Duration,
    bind_address: bool,
    bind_agent: bool,
    /// Sessions created from these networks are not bound to an address.
    proxies: Vec<Network>,
}

/// Builds the session policy from the configuration.
pub(crate) fn session_policy(values: &mut Values) -> SessionPolicy {
    let mut proxies = Vec::new();
    for item in values.list("TRUSTED_PROXY_RANGES").to_vec() {
        match item.parse() {
            Ok(network) => proxies.push(network),
            Err(()) => {
                let warning = format!(
                    "MALACHI_TRUSTED_PROXY_RANGES: ignoring {item:?}, which is not a valid CIDR range"
                );
                values.warnings.push(warning);
            }
        }
    }
    SessionPolicy {
        lifetime: Duration::from_secs(values.number("SESSION_TIMEOUT_SEC")),
        bind_address: values.flag("SESSION_IP_BINDING"),
        bind_agent: values.flag("SESSION_UA_BINDING"),
        proxies,
    }
}

/// Why a token was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenError {
    Unknown,
    Expired,
    /// The token was issued to another address or User-Agent. The session remains valid.
    BindingMismatch,
}

impl TokenError {
    /// The reason code sent to the client.
    pub(crate) fn as_str(self) -> &'static str {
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
    /// The bound address, or `None` if any is accepted.
    address: Option<IpAddr>,
    agent: Option<Vec<u8>>,
    expires_at: Instant,
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<Token, Entry>,
    /// Tokens in creation order, which is also expiry order. May include tokens that were already removed.
    order: VecDeque<Token>,
}

/// Every live session of this node.
#[derive(Debug)]
pub(crate) struct Sessions {
    policy: SessionPolicy,
    table: Mutex<Table>,
}

impl Sessions {
    pub(crate) fn new(policy: SessionPolicy) -> Self {
        Self { policy, table: Mutex::default() }
    }

    /// Creates a session and returns its token, 43 random base64url characters. `address` must be in
    /// canonical form.
    pub(crate) fn create(
        &self,
        session: Session,
        address: IpAddr,
        agent: &[u8],
        now: Instant,
    ) -> Result<String, getrandom::Error> {
        let mut token = [0; TOKEN_BYTES];
        getrandom::fill(&mut token)?;
        let proxied = self.policy.proxies.iter().any(|network| network.contains(address));
        let entry = Entry {
            session,
            address: (self.policy.bind_address && !proxied).then_some(address),
            agent: self.policy.bind_agent.then(|| truncate(agent).to_vec()),
            expires_at: now + self.policy.lifetime,
        };
        let mut table = self.lock();
        while table.entries.len() >= SESSIONS_MAX {
            table.drop_oldest();
        }
        table.entries.insert(token, entry);
        table.order.push_back(token);
        Ok(URL_SAFE_NO_PAD.encode(token))
    }

    /// Returns the session for `token` if it is unexpired and its bindings match.
    pub(crate) fn validate(
        &self,
        token: &[u8],
        address: IpAddr,
        agent: &[u8],
        now: Instant,
    ) -> Result<Session, TokenError> {
        let bytes = decode(token).ok_or(TokenError::Unknown)?;
        let mut table = self.lock();
        let entry = table.entries.get(&bytes).ok_or(TokenError::Unknown)?;
        if entry.expires_at < now {
            table.entries.remove(&bytes);
            return Err(TokenError::Expired);
        }
        let same_address = entry.address.is_none_or(|bound| bound == address);
        let same_agent = entry.agent.as_ref().is_none_or(|bound| bound == truncate(agent));
        if same_address && same_agent { Ok(entry.session.clone()) } else { Err(TokenError::BindingMismatch) }
    }

    pub(crate) fn expires_at(&self, token: &[u8]) -> Option<Instant> {
        self.lock().entries.get(&decode(token)?).map(|entry| entry.expires_at)
    }

    /// Revokes one token and returns its session.
    pub(crate) fn remove(&self, token: &[u8]) -> Option<Session> {
        self.lock().entries.remove(&decode(token)?).map(|entry| entry.session)
    }

    /// Revokes the user's sessions with a revision below `revision`.
    pub(crate) fn revoke(&self, user: &str, revision: u64) {
        let is_valid = |session: &Session| &*session.user != user || session.revision >= revision;
        self.lock().entries.retain(|_, entry| is_valid(&entry.session));
    }

    /// Evicts expired sessions.
    pub(crate) fn sweep(&self, now: Instant) {
        let mut table = self.lock();
        let Table { entries, order } = &mut *table;
        entries.retain(|_, entry| entry.expires_at >= now);
        order.retain(|token| entries.contains_key(token));
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().entries.len()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn drop_oldest(&mut self) {
        match self.order.pop_front() {
            Some(token) => drop(self.entries.remove(&token)),
            // Not reached: every entry is in `order`.
            None => self.entries.clear(),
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
        Session { user: user.into(), revision, uses_role: false }
    }

    const CLIENT_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const OTHER_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    #[test]
    fn token_is_43_characters_and_valid_until_expiry() {
        let (sessions, now) = (Sessions::new(policy()), Instant::now());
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
        let (sessions, now) = (Sessions::new(bound), Instant::now());
        let proxied = IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 2, 3));
        let token = sessions.create(session("alice", 1), proxied, b"agent", now).unwrap();
        let validate = |address, agent: &[u8]| sessions.validate(token.as_bytes(), address, agent, now);
        assert!(validate(OTHER_IP, b"agent").is_ok(), "a proxied session is not bound to an address");
        assert_eq!(validate(proxied, b"other"), Err(TokenError::BindingMismatch));
    }

    #[test]
    fn revoking_ends_older_sessions_of_one_user() {
        let (sessions, now) = (Sessions::new(policy()), Instant::now());
        let create = |user, revision| sessions.create(session(user, revision), CLIENT_IP, b"", now).unwrap();
        let (old, new, other) = (create("alice", 1), create("alice", 2), create("bob", 1));
        sessions.revoke("alice", 2);
        let validate = |token: &str| sessions.validate(token.as_bytes(), CLIENT_IP, b"", now);
        assert_eq!(validate(&old), Err(TokenError::Unknown));
        assert!(validate(&new).is_ok() && validate(&other).is_ok());
    }

    #[test]
    fn full_table_evicts_the_oldest_session() {
        let (sessions, now) = (Sessions::new(policy()), Instant::now());
        let first = sessions.create(session("alice", 1), CLIENT_IP, b"", now).unwrap();
        for _ in 0..SESSIONS_MAX {
            sessions.create(session("bob", 1), CLIENT_IP, b"", now).unwrap();
        }
        assert_eq!(sessions.count(), SESSIONS_MAX);
        assert_eq!(sessions.validate(first.as_bytes(), CLIENT_IP, b"", now), Err(TokenError::Unknown));
    }
}
