//! Login by client certificate or by JSON Web Token (JWT).
//!
//! Both prove only a name. Unless that is a certificate's subject, the user must exist. A signature cannot be guessed,
//! so the limits on passwords do not apply. They would let one client with an expired token shut out all that share
//! its address.

mod certificate;
mod java_pattern;
mod jwt;
mod key;
mod provider;
mod settings;
mod sign_on;
mod subject;

use std::sync::Arc;
use std::time::Duration;

use broker::{Login, Session};
use bytes::Bytes;
use tokio::time::Instant;
use wire::Reason;

use self::certificate::{NameField, Naming};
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
    /// The same on a Kafka port, which `MALACHI_MTLS_POLICY=by_port` treats differently.
    KafkaCertificate(Option<Bytes>),
    Jwt(Bytes),
}

impl Proof {
    /// The `action` of this login's audit events.
    pub fn audit_action(&self) -> &'static str {
        match self {
            Self::Certificate(_) | Self::KafkaCertificate(_) => "mtls_authenticate",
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
    certificates: Result<Arc<Naming>, Reason>,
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

    pub(crate) fn certificates_have_two_names(&self) -> bool {
        self.certificates.as_ref().is_ok_and(|naming| naming.gives_two_names())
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
            let mut certificate_name = Bytes::new();
            let (step, expires_at) = match proof {
                Proof::Certificate(der) | Proof::KafkaCertificate(der) => {
                    let naming = self.certificates.clone()?;
                    let is_kafka = matches!(proof, Proof::KafkaCertificate(_));
                    let port_field = if is_kafka { NameField::Subject } else { NameField::CommonName };
                    let der = der.as_ref().ok_or(Reason::NoPeerCertificate)?;
                    let login = naming.login(der, port_field).map_err(LoginError::invalid)?;
                    certificate_name = login.name.clone();
                    (Login::Certificate(Box::new(login)), None)
                }
                Proof::Jwt(jwt) => {
                    let (name, lifetime) = self.tokens.clone()?.verify(jwt).await?;
                    (Login::Proven { username: name.into() }, Some(Instant::now() + lifetime))
                }
            };
            match request(core_client, step).await {
                Ok(broker::Reply::Authenticated(session)) => Ok(Verified { session, expires_at }),
                Ok(_) => Err(Reason::InternalError.into()),
                Err(Reason::InvalidCredentials) => Err(LoginError::invalid("unknown_identity")),
                Err(Reason::UserNotFound) => {
                    certificate::log_refusal(&certificate_name, "account_deleted");
                    Err(LoginError::invalid("account_deleted"))
                }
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
