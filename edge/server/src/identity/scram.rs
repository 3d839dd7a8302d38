//! SCRAM logins on the Kafka port.
//!
//! A wrong proof does not show whether the client has the user's previous password. Failures therefore slow down
//! further attempts, and never cause a lockout.
//!
//! Checking a proof is cheap, so it needs no hashing thread. A user without a verifier gets a made-up one, and
//! fails at the same step as a wrong password.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use broker::api::kafka::scram::SEPARATOR;
use broker::{Credentials, Login, Session};
use bytes::Bytes;
use connection::kafka::scram::{Challenged, ClientFirst, ITERATIONS, Mechanism, Verifier};
use ring::pbkdf2;
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::Reason;

use super::login::{QUEUE_TIMEOUT, open_session, unlocked_credentials};
use super::{Auth, LoginError, LoginLimit, is_valid_username};
use crate::core_client::CoreClient;

/// After this many failures for one name and address, each failure delays their next attempt.
const UNPACED_FAILURES: u32 = 5;
const FAILURE_INTERVAL: Duration = Duration::from_secs(1);
const SALT_BYTES: usize = 16;
const DEFAULT_ITERATIONS: NonZeroU32 = NonZeroU32::new(*ITERATIONS.start()).expect("it is not zero");

/// The verifiers of all mechanisms, as they follow the password's PHC string. CPU-intensive.
pub(super) fn verifiers(password: &[u8]) -> Result<String, getrandom::Error> {
    let mut text = String::new();
    for mechanism in Mechanism::ALL {
        let (algorithm, mut salted) = match mechanism {
            Mechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, vec![0; 32]),
            Mechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, vec![0; 64]),
        };
        let salt = random::<SALT_BYTES>()?;
        pbkdf2::derive(algorithm, DEFAULT_ITERATIONS, &salt, password, &mut salted);
        text.push(SEPARATOR);
        text.push_str(&verifier(mechanism, &salt, &salted).to_text());
    }
    Ok(text)
}

fn verifier(mechanism: Mechanism, salt: &[u8], salted_password: &[u8]) -> Verifier {
    Verifier::new(mechanism, DEFAULT_ITERATIONS.get(), salt, salted_password).expect("the sizes are constant")
}

fn random<const N: usize>() -> Result<[u8; N], getrandom::Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map(|()| bytes)
}

/// A login that waits for the client's proof.
pub(crate) struct ScramLogin {
    exchange: Challenged,
    username: Bytes,
    credentials: Credentials,
    /// For the audit log, if the proof is wrong.
    cause: &'static str,
}

impl ScramLogin {
    pub(crate) async fn start(
        auth: &Auth,
        core_client: &mut CoreClient,
        client: IpAddr,
        mechanism: Mechanism,
        first: ClientFirst,
    ) -> Result<Self, LoginError> {
        let username = Some(Bytes::from(first.username.clone())).filter(|name| is_valid_username(name));
        let username = username.ok_or(LoginError::INVALID_NAME)?;
        let credentials = unlocked_credentials(core_client, username.clone(), client).await?;
        let stored = credentials.hash.as_deref().and_then(|hash| Verifier::parse(mechanism.verifier(hash)?));
        let cause = match (&credentials.hash, &stored) {
            (None, _) => "user_not_found",
            (_, None) => "no_scram_credential",
            _ => "invalid_password",
        };
        let entropy = random::<48>().map_err(|_| Reason::InternalError)?;
        let (nonce, secret) = entropy.split_at(24);
        // A salt that changed between attempts would give the pretence away.
        let salt = auth.verified.fingerprint(mechanism.name(), first.username.as_bytes()).0;
        let made_up = verifier(mechanism, &salt[..SALT_BYTES], secret);
        let exchange = first.challenge(stored.unwrap_or(made_up), &URL_SAFE_NO_PAD.encode(nonce));
        Ok(Self { exchange, username, credentials, cause })
    }

    pub(crate) fn challenge(&self) -> Bytes {
        self.exchange.challenge.clone().into()
    }

    /// Also returns the server's final message. The core refuses even a right proof if the user was locked out
    /// or given a new password since the challenge.
    pub(crate) async fn finish(
        self,
        auth: &Auth,
        core_client: &mut CoreClient,
        client: IpAddr,
        message: &[u8],
    ) -> Result<(Session, Bytes), LoginError> {
        let Self { exchange, username, credentials: Credentials { revision, is_fresh, .. }, cause } = self;
        let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
        // A blocked address must not fill the table of histories with names.
        limit.check(client)?;
        let deadline = Instant::now() + QUEUE_TIMEOUT;
        let user_turn = timeout_at(deadline, auth.sources.turn_of_user(client, username.clone())).await;
        let mut user_turn = user_turn.map_err(|_| Reason::Overloaded)?;
        if let Some(failed_at) = user_turn.failed_at()
            && user_turn.priority().attempts >= UNPACED_FAILURES
        {
            sleep_until(failed_at + FAILURE_INTERVAL).await;
        }
        let mut turn =
            timeout_at(deadline, auth.sources.turn(client)).await.map_err(|_| Reason::Overloaded)?;
        limit.check(client)?;
        let Some(signature) = exchange.finish(message) else {
            // Each name counts once, so that an address cannot try a password on any number of users.
            if user_turn.failed_at().is_none() {
                turn.record(Some(false));
                limit.record_failure(client);
            }
            user_turn.record(Some(false));
            let reason = if is_fresh { Reason::InvalidCredentials } else { Reason::StalePermissions };
            return Err(LoginError { reason, cause });
        };
        drop(turn);
        drop(user_turn);
        let address = client.to_string().into();
        Ok((
            open_session(core_client, Login::Succeeded { username, address, revision }).await?,
            signature.into(),
        ))
    }
}
