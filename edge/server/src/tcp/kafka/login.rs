//! Verifies the credentials of a Kafka client, and audits the result.

use std::net::IpAddr;

use bytes::Bytes;
use connection::kafka::Credential;
use connection::kafka::scram::ClientFirst;
use wire::Reason;

use crate::core_client::CoreClient;
use crate::identity::{self, LoginAttempt, LoginError, LoginLimit, Proof, ScramLogin, Verified};
use crate::tcp::Shared;
use crate::tcp::handshake::audit;
use crate::telemetry::to_bounded_string;

/// The login, if it is complete, and the mechanism's message to the client.
type Progress = (Option<Verified>, Bytes);

/// The logins of one connection.
pub(super) struct Authenticator<'a> {
    shared: &'a Shared,
    client: IpAddr,
    /// The client's certificate, if it has one and certificates can log in.
    certificate: Option<Bytes>,
    scram: Option<Box<ScramLogin>>,
    /// The user that the client claims to be, for the audit log.
    claimed: String,
}

impl<'a> Authenticator<'a> {
    pub(super) fn new(shared: &'a Shared, client: IpAddr, certificate: Option<Bytes>) -> Self {
        let certificate = certificate.filter(|_| shared.auth.external.accepts_certificates());
        Self { shared, client, certificate, scram: None, claimed: String::new() }
    }

    pub(super) async fn verify(
        &mut self,
        core: &mut CoreClient,
        credential: Credential,
    ) -> Result<Progress, Reason> {
        let action = match credential {
            Credential::Password { .. } => "kafka:plain",
            Credential::Scram(..) => "kafka:scram",
            Credential::Jwt(_) => "kafka:oauthbearer",
            Credential::Implicit if self.certificate.is_some() => "kafka:mtls",
            Credential::Implicit => "kafka:anonymous",
        };
        let result = self.check(core, credential).await;
        let outcome = match &result {
            Ok((None, _)) | Err(LoginError { reason: Reason::AuthRequired, .. }) => None,
            Ok((Some(verified), _)) => Some((&*verified.session.user, None)),
            Err(error) => Some((&*self.claimed, Some(*error))),
        };
        if let Some((user, error)) = outcome {
            audit(self.client, user, action, error);
            self.shared.metrics.record_login(error.map_or(Ok(()), |error| Err(error.reason)));
        }
        result.map_err(|error| error.reason)
    }

    async fn check(&mut self, core: &mut CoreClient, credential: Credential) -> Result<Progress, LoginError> {
        let auth = &self.shared.auth;
        let client = self.client;
        let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
        let lasting = |session| Verified { session, expires_at: None };
        let verified = match (credential, self.scram.take()) {
            (Credential::Scram(mechanism, message), None) => {
                let first = ClientFirst::parse(&message).ok_or(Reason::MalformedRequest)?;
                self.claimed = to_bounded_string(first.username.as_bytes());
                let login = ScramLogin::start(auth, core, client, mechanism, first).await?;
                return Ok((None, self.scram.insert(Box::new(login)).challenge()));
            }
            (Credential::Scram(_, message), Some(login)) => {
                let (session, signature) = login.finish(auth, core, client, &message).await?;
                return Ok((Some(lasting(session)), signature));
            }
            (Credential::Password { username, password }, _) => {
                self.claimed = to_bounded_string(&username);
                let attempt = LoginAttempt { username: Some(username), password: Some(password) };
                lasting(identity::log_in(auth, core, client, limit, attempt).await?)
            }
            (Credential::Jwt(jwt), _) => auth.external.log_in(core, &Proof::Jwt(jwt)).await?,
            (Credential::Implicit, _) if self.certificate.is_some() => {
                auth.external.log_in(core, &Proof::KafkaCertificate(self.certificate.clone())).await?
            }
            (Credential::Implicit, _) => {
                self.claimed = self.shared.kafka.anonymous_user.clone().ok_or(Reason::AuthRequired)?;
                let login = if self.claimed == broker::Session::ANONYMOUS {
                    broker::Login::Anonymous
                } else {
                    broker::Login::Proven { username: self.claimed.clone().into() }
                };
                lasting(identity::open_session(core, login).await?)
            }
        };
        Ok((Some(verified), Bytes::new()))
    }
}
