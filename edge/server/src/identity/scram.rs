//! SCRAM logins on the Kafka port.
//!
//! A proof shows that the client has the user's previous password only if the salt has stayed the same. We keep it,
//! but Kafka's admin clients choose their own. Failures therefore slow down further attempts, and never cause a lockout.
//!
//! Checking a proof is cheap, so only a verifier's first login needs a hashing thread. A user without a verifier
//! gets a made-up one, and fails at the same step as a wrong password.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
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

use super::development::is_development_verifier;
use super::login::{PREVIOUS_PASSWORD_DELAY, open_session, unlocked_credentials};
use super::pool::Priority;
use super::{Auth, LoginError, LoginLimit, is_valid_username};
use crate::core_client::CoreClient;

/// After this many failures for one name and address, each failure delays their next attempt.
const UNPACED_FAILURES: u32 = 5;
const FAILURE_INTERVAL: Duration = Duration::from_secs(1);
/// librdkafka gives a connection 30 s to log in.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(25);
pub(super) const SALT_BYTES: usize = 16;
const DEFAULT_ITERATIONS: NonZeroU32 = NonZeroU32::new(*ITERATIONS.start()).expect("it is not zero");

/// The verifiers of all mechanisms, as they follow the password's PHC string. CPU-intensive.
pub(super) fn verifiers(password: &[u8], replaced: Option<&str>) -> Result<String, getrandom::Error> {
    let mut text = String::new();
    for mechanism in Mechanism::ALL {
        let kept = stored_verifier(mechanism, replaced).filter(|old| old.salt.len() >= SALT_BYTES);
        let iterations =
            kept.as_ref().and_then(|old| NonZeroU32::new(old.iterations)).unwrap_or(DEFAULT_ITERATIONS);
        let salt = match kept {
            Some(old) => old.salt,
            None => random::<SALT_BYTES>()?.to_vec(),
        };
        let salted = salt_password(mechanism, iterations, &salt, password);
        text.push(SEPARATOR);
        text.push_str(&verifier(mechanism, iterations, &salt, &salted).to_text());
    }
    Ok(text)
}

/// Whether `credential`, in its stored form, was made from `password`. CPU-intensive.
pub(super) fn is_credential_of(credential: &str, password: &[u8]) -> bool {
    let Some(verifier) = Verifier::parse(credential) else { return false };
    let Some(iterations) = NonZeroU32::new(verifier.iterations) else { return false };
    verifier.matches(&salt_password(verifier.mechanism, iterations, &verifier.salt, password))
}

fn salt_password(mechanism: Mechanism, iterations: NonZeroU32, salt: &[u8], password: &[u8]) -> Vec<u8> {
    let (algorithm, mut salted) = match mechanism {
        Mechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, vec![0; 32]),
        Mechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, vec![0; 64]),
    };
    pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
    salted
}

fn verifier(mechanism: Mechanism, iterations: NonZeroU32, salt: &[u8], salted_password: &[u8]) -> Verifier {
    Verifier::new(mechanism, iterations.get(), salt, salted_password)
        .expect("the sizes are constant, or those of a valid verifier")
}

fn stored_verifier(mechanism: Mechanism, hash: Option<&str>) -> Option<Verifier> {
    Verifier::parse(mechanism.verifier(hash?)?)
}

fn random<const N: usize>() -> Result<[u8; N], getrandom::Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map(|()| bytes)
}

/// A login that waits for the client's proof.
pub(crate) struct ScramLogin {
    exchange: Challenged,
    mechanism: Mechanism,
    previous: Option<Verifier>,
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
        let stored = stored_verifier(mechanism, credentials.hash.as_deref());
        let previous = stored_verifier(mechanism, credentials.previous_hash.as_deref());
        let cause = match (&credentials.hash, &stored) {
            (None, _) => "user_not_found",
            (_, None) => "no_scram_credential",
            _ => "invalid_password",
        };
        let entropy = random::<48>().map_err(|_| Reason::InternalError)?;
        let (nonce, secret) = entropy.split_at(24);
        // Also for a real user, so that both take the same time.
        let forms = auth.decoys.forms(core_client.core.weak()).await.ok_or(Reason::Unavailable)?;
        let (iterations, salt) = forms.make_up(mechanism, &first.username);
        let made_up = Verifier::new(mechanism, iterations, &salt, secret).ok_or(Reason::InternalError)?;
        let exchange = first.challenge(stored.unwrap_or(made_up), &URL_SAFE_NO_PAD.encode(nonce));
        Ok(Self { exchange, mechanism, previous, username, credentials, cause })
    }

    pub(crate) fn challenge(&self) -> Bytes {
        self.exchange.challenge.clone().into()
    }

    /// Also returns the server's final message. The core refuses even a right proof if the user was locked out
    /// or given a new password since the challenge.
    pub(crate) async fn finish(
        self,
        auth: &Arc<Auth>,
        core_client: &mut CoreClient,
        client: IpAddr,
        message: &[u8],
    ) -> Result<(Session, Bytes), LoginError> {
        let Self { exchange, mechanism, previous, username, credentials, cause } = self;
        let Credentials { hash, revision, is_fresh, .. } = credentials;
        let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
        // A blocked address must not fill the table of histories with names.
        limit.check(client)?;
        let deadline = Instant::now() + RESPONSE_TIME_MAX;
        let attempt = auth.sources.attempt(client, username.clone());
        let user_turn = timeout_at(deadline, attempt.turn()).await;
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
            let is_previous = previous.is_some_and(|previous| exchange.proves(&previous, message));
            let mut delay = PREVIOUS_PASSWORD_DELAY;
            if !is_previous {
                // Each name counts once, so that an address cannot try a password on any number of users.
                if user_turn.failed_at().is_none() {
                    turn.record(Some(false));
                    limit.record_failure(client);
                }
                user_turn.record(Some(false));
                // Clients that retry at once then take only half of the turns, and leave the queue short.
                let is_paced = user_turn.priority().attempts > UNPACED_FAILURES;
                delay = if is_paced {
                    FAILURE_INTERVAL * 2 * attempt.others_in_progress()
                } else {
                    Duration::ZERO
                };
            }
            drop(turn);
            drop(user_turn);
            sleep_until(deadline.min(Instant::now() + delay)).await;
            let cause = if is_previous { LoginError::PREVIOUS_PASSWORD.cause } else { cause };
            let reason = if is_fresh { Reason::InvalidCredentials } else { Reason::StalePermissions };
            return Err(LoginError { reason, cause });
        };
        drop(turn);
        drop(user_turn);
        let verifier = hash.as_deref().and_then(|hash| mechanism.verifier(hash)).unwrap_or_default();
        if !auth.is_development && is_public(auth, verifier, deadline).await? {
            tokio::time::sleep(PREVIOUS_PASSWORD_DELAY).await;
            return Err(LoginError::DEVELOPMENT_PASSWORD);
        }
        let address = client.to_string().into();
        Ok((
            open_session(core_client, Login::Succeeded { username, address, revision }).await?,
            signature.into(),
        ))
    }
}

/// Whether the verifier is that of a development password. The answer is remembered.
async fn is_public(auth: &Arc<Auth>, verifier: &str, deadline: Instant) -> Result<bool, Reason> {
    let [public, own] = ["Public", "Own"].map(|kind| auth.verified.fingerprint(kind, verifier.as_bytes()));
    let auth_for_job = auth.clone();
    let look_up = move |auth: &Auth| {
        if auth.verified.contains(own) { Some(false) } else { auth.verified.contains(public).then_some(true) }
    };
    if let Some(known) = look_up(auth) {
        return Ok(known);
    }
    let verifier = verifier.to_owned();
    let test = move || {
        // All the clients of one user may have been queued together.
        let is_public = look_up(&auth_for_job).unwrap_or_else(|| is_development_verifier(&verifier));
        auth_for_job.verified.insert(if is_public { public } else { own });
        is_public
    };
    auth.pool.run(Priority::default(), deadline, test).await.map_err(|_| Reason::Overloaded)
}
