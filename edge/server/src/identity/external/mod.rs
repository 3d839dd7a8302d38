//! Login by client certificate or by JSON Web Token (JWT).
//!
//! Both prove only a user name. The user must exist, and the permissions come from the user record. A signature
//! cannot be guessed, so the limits on passwords do not apply. They would let one client with an expired token shut
//! out all that share its address.

mod certificate;
mod jwt;
mod key;
mod provider;
mod settings;
mod sign_on;

use std::sync::Arc;
use std::time::Duration;

use broker::{Login, Session};
use bytes::Bytes;
use tokio::time::Instant;
use wire::Reason;

use self::certificate::NameField;
use self::jwt::TokenVerifier;
pub use self::sign_on::{Attempt as SignOnAttempt, SignOn};
use super::login::{LoginError, request};
use crate::core_client::CoreClient;

/// Slows a client that retries a bad token in a loop, like Kafka's `connection.failed.authentication.delay.ms`.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// What a client presented instead of a password.
#[derive(Clone)]
pub enum Proof {
    /// The DER certificate that the TLS layer verified, if the client sent one.
    Certificate(Option<Bytes>),
    Jwt(Bytes),
}

impl Proof {
    /// The `action` of this login's audit events.
    pub fn audit_action(&self) -> &'static str {
        match self {
            Self::Certificate(_) => "mtls_authenticate",
            Self::Jwt(_) => "token_authenticate",
        }
    }
}

/// A successful login.
pub struct Verified {
    pub session: Session,
    /// When the JWT expires. Everything that the login opened must end then.
    pub expires_at: Option<Instant>,
}

/// The configured mechanisms. One that cannot be used holds the error for its clients. Clones share the keys.
#[derive(Clone, Debug)]
pub struct ExternalLogin {
    certificates: Result<NameField, Reason>,
    tokens: Result<Arc<TokenVerifier>, Reason>,
    /// Why `tokens` is `oidc_misconfigured`.
    token_problem: Option<String>,
    /// The console's single sign-on, which is independent of `tokens`.
    pub sign_on: Option<Arc<SignOn>>,
}

impl ExternalLogin {
    pub(crate) fn accepts_certificates(&self) -> bool {
        self.certificates.is_ok()
    }

    pub fn is_jwt_enabled(&self) -> bool {
        !matches!(self.tokens, Err(Reason::OidcAuthDisabled))
    }

    /// Reports unusable token settings, or else keeps the provider's keys current until it is dropped.
    pub(crate) async fn run(self) {
        if let Some(problem) = &self.token_problem {
            tracing::error!(problem, "token login is misconfigured");
        }
        let mut refreshes = Vec::new();
        refreshes.extend(self.tokens.as_deref().ok().map(TokenVerifier::refresh_periodically));
        refreshes.extend(self.sign_on.as_ref().map(|it| it.id_tokens.refresh_periodically()));
        futures_util::future::join_all(refreshes).await;
    }

    /// Authenticates `proof`. The order of the checks is part of the protocol.
    pub async fn log_in(&self, core_client: &mut CoreClient, proof: &Proof) -> Result<Verified, LoginError> {
        let login = async {
            let (name, expires_at) = match proof {
                Proof::Certificate(der) => {
                    let field = self.certificates?;
                    let der = der.as_ref().ok_or(Reason::NoPeerCertificate)?;
                    (field.read(der).map_err(LoginError::invalid)?, None)
                }
                Proof::Jwt(jwt) => {
                    let (name, lifetime) = self.tokens.clone()?.verify(jwt).await?;
                    (name, Some(Instant::now() + lifetime))
                }
            };
            match request(core_client, Login::Proven { username: name.into() }).await {
                Ok(broker::Reply::Authenticated(session)) => Ok(Verified { session, expires_at }),
                Ok(_) => Err(Reason::InternalError.into()),
                Err(Reason::InvalidCredentials) => Err(LoginError::invalid("unknown_identity")),
                Err(reason) => Err(reason.into()),
            }
        };
        let result: Result<_, LoginError> = login.await;
        if result.is_err() && matches!(proof, Proof::Jwt(_)) {
            tokio::time::sleep(REFUSAL_DELAY).await;
        }
        result
    }
}
