//! The console's single sign-on: OpenID Connect's authorization code flow with PKCE.
//!
//! `oauth2` runs the flow, and [`TokenVerifier`] checks the ID token. The node stores nothing for an unfinished
//! login, so anonymous clients have no table to fill, and any node can finish it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use broker::api::session::{Subject, role_name};
use broker::{Login, Reply, Role, Session};
use jsonwebtoken::Algorithm;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AccessToken, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet,
    EndpointSet, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken, RequestTokenError, Scope,
    StandardRevocableToken, TokenUrl,
};
use serde_json::Value;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::sync::Semaphore;
use wire::Reason;

use super::jwt::{KeySource, TokenVerifier};
use super::provider::{FETCH_TIMEOUT, Provider, with_causes};
use super::settings::{Problem, is_safe_url, provider};
use crate::config::{Environment, Values};
use crate::core_client::CoreClient;
use crate::identity::login::{LoginError, LoginLimit, request};
use crate::telemetry::truncate;

/// Limits the concurrent requests to the token endpoint, because anybody can cause one.
const EXCHANGES_MAX: usize = 16;

type Client<Endpoint> = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    Endpoint,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    Endpoint,
>;

/// The token endpoint's response. Only the ID token is used, so no other field can fail a login, such as an
/// `expires_in` that is a string.
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Tokens {
    id_token: String,
    access_token: AccessToken,
}

impl oauth2::TokenResponse for Tokens {
    type TokenType = BasicTokenType;

    fn access_token(&self) -> &AccessToken {
        &self.access_token
    }

    fn token_type(&self) -> &BasicTokenType {
        &BasicTokenType::Bearer
    }

    fn expires_in(&self) -> Option<std::time::Duration> {
        None
    }

    fn refresh_token(&self) -> Option<&RefreshToken> {
        None
    }

    fn scopes(&self) -> Option<&Vec<Scope>> {
        None
    }
}

#[derive(Debug)]
pub struct SignOn {
    provider: Arc<Provider>,
    /// Its audience is the client id.
    pub(super) id_tokens: TokenVerifier,
    secret: Option<ClientSecret>,
    scopes: Vec<Scope>,
    role_claim: String,
    roles: Vec<(String, Role)>,
    local_users: Vec<String>,
    environment: Environment,
    exchanges: Semaphore,
}

/// One login. Its state, nonce and PKCE verifier derive from `secret`, which binds all three to the browser.
pub struct Attempt<'a> {
    pub secret: &'a str,
    pub callback_url: String,
}

impl Attempt<'_> {
    pub fn has_state(&self, state: &str) -> bool {
        digest("state", self.secret).as_bytes().ct_eq(state.as_bytes()).into()
    }

    fn verifier(&self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(digest("verifier", self.secret))
    }
}

/// Counts a failure on drop, because a client that disconnects cancels its request after the provider has got it.
struct Exchange<'a> {
    limit: LoginLimit<'a>,
    client: IpAddr,
    has_succeeded: bool,
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            self.limit.record_failure(self.client);
        }
    }
}

impl SignOn {
    /// Returns `None` without a client id.
    pub(super) fn configure(
        values: &Values,
        environment: Environment,
        algorithms: &[Algorithm],
    ) -> Result<Option<Self>, Problem> {
        let Some(client_id) = values.text("OIDC_CLIENT_ID") else { return Ok(None) };
        let required = |name: &'static str| {
            values.text(name).map(str::to_owned).ok_or((name, "is required for single sign-on".to_owned()))
        };
        if !is_safe_url(&required("CONSOLE_URL")?, environment) {
            return Err(("CONSOLE_URL", "must be an https URL for single sign-on".to_owned()));
        }
        let mut roles = Vec::new();
        for (value, name) in values.pairs("OIDC_ROLES") {
            let role =
                [Role::Viewer, Role::Operator, Role::Admin].into_iter().find(|it| role_name(*it) == name);
            roles.push((
                value,
                role.ok_or(("OIDC_ROLES", "must map to viewer, operator or admin".to_owned()))?,
            ));
        }
        let local_users = values.list("OIDC_LOCAL_USERS").to_vec();
        if roles.is_empty() && local_users.is_empty() {
            return Err((
                "OIDC_CLIENT_ID",
                "needs MALACHI_OIDC_ROLES or MALACHI_OIDC_LOCAL_USERS".to_owned(),
            ));
        }
        let issuer = required("OIDC_ISSUER")?;
        let provider = Arc::new(provider(values, environment, &issuer, None)?);
        let scopes = values.list("OIDC_SCOPES").iter().map(String::as_str).filter(|it| *it != "openid");
        Ok(Some(Self {
            id_tokens: TokenVerifier {
                keys: KeySource::Provider(provider.clone()),
                algorithms: algorithms.to_vec(),
                issuer,
                audience: client_id.to_owned(),
                identity_claim: required("OIDC_IDENTITY_CLAIM")?,
            },
            provider,
            secret: values.text("OIDC_CLIENT_SECRET").map(|it| ClientSecret::new(it.to_owned())),
            scopes: std::iter::once("openid").chain(scopes).map(|it| Scope::new(it.to_owned())).collect(),
            role_claim: required("OIDC_ROLE_CLAIM")?,
            roles,
            local_users,
            environment,
            exchanges: Semaphore::new(EXCHANGES_MAX),
        }))
    }

    /// The provider's page to which the browser goes.
    pub async fn authorization_url(&self, attempt: &Attempt<'_>) -> Result<String, LoginError> {
        let client = self.client(attempt).await?;
        let (url, _) = client
            .authorize_url(|| CsrfToken::new(digest("state", attempt.secret)))
            .add_scopes(self.scopes.clone())
            .add_extra_param("nonce", digest("nonce", attempt.secret))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&attempt.verifier()))
            .url();
        Ok(url.into())
    }

    /// Redeems the code that the browser brought back. Anything but success counts against the limit of `client`.
    pub async fn identify(
        &self,
        attempt: &Attempt<'_>,
        code: String,
        client: IpAddr,
        limit: LoginLimit<'_>,
    ) -> Result<Subject, LoginError> {
        limit.check(client)?;
        let _permit = self.exchanges.try_acquire().map_err(|_| Reason::Overloaded)?;
        let mut exchange = Exchange { limit, client, has_succeeded: false };
        Box::pin(self.redeem(attempt, code)).await.inspect(|_| exchange.has_succeeded = true)
    }

    /// Opens a session for the subject's account, which the core creates if necessary.
    pub async fn log_in(core: &mut CoreClient, subject: Subject) -> Result<Session, LoginError> {
        match request(core, Login::SignedOn(Box::new(subject))).await {
            Ok(Reply::Authenticated(session)) => Ok(session),
            Ok(_) => Err(Reason::InternalError.into()),
            Err(Reason::UserExists) => Err(LoginError::invalid("name_taken")),
            Err(Reason::PermissionDenied) => Err(LoginError::invalid("no_role")),
            Err(reason) => Err(reason.into()),
        }
    }

    async fn redeem(&self, attempt: &Attempt<'_>, code: String) -> Result<Subject, LoginError> {
        let client = self.client(attempt).await?;
        let exchange =
            client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(attempt.verifier());
        let tokens = match tokio::time::timeout(FETCH_TIMEOUT, exchange.request_async(&*self.provider)).await
        {
            Ok(Ok(tokens)) => tokens,
            Ok(Err(RequestTokenError::ServerResponse(response))) => {
                // The description may quote the code.
                log_failure(response.error().as_ref());
                return Err(LoginError::invalid("code_refused"));
            }
            Ok(Err(error)) => return Err(unavailable(&with_causes(&error))),
            Err(_) => return Err(unavailable("timed out")),
        };
        let claims = self.id_tokens.signed_claims(tokens.id_token.as_bytes()).await?;
        let claims = claims.ok_or(LoginError::invalid("invalid_signature"))?;
        self.subject(&claims, &digest("nonce", attempt.secret)).map_err(LoginError::invalid)
    }

    /// Checks the claims of a signed ID token (OpenID Connect Core, section 3.1.3.7).
    fn subject(&self, claims: &Value, nonce: &str) -> Result<Subject, &'static str> {
        let expected = &self.id_tokens;
        let (name, _) =
            expected.check_claims(claims, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())?;
        if claims["nonce"] != nonce {
            return Err("invalid_nonce");
        }
        let needs_party = claims.get("azp").is_some() || as_list(&claims["aud"]).len() > 1;
        if needs_party && claims["azp"] != expected.audience {
            return Err("invalid_audience");
        }
        // Some providers omit the claim, and some send it as text.
        let is_verified = claims
            .get("email_verified")
            .is_none_or(|it| it.as_bool() == Some(true) || it.as_str() == Some("true"));
        if expected.identity_claim == "email" && !is_verified {
            return Err("email_not_verified");
        }
        let sub = claims["sub"].as_str().filter(|it| !it.is_empty()).ok_or("no_identity")?;
        let nested = self.role_claim.split('.').fold(claims, |object, key| &object[key]);
        let held = as_list(claims.get(&self.role_claim).unwrap_or(nested));
        let roles = self.roles.iter().filter(|(value, _)| held.iter().any(|it| it == value));
        Ok(Subject {
            id: digest(&expected.issuer, sub),
            role: roles.map(|(_, role)| *role).max(),
            may_be_local: self.local_users.iter().any(|it| it == "*" || *it == name),
            username: name.into(),
        })
    }

    async fn client(&self, attempt: &Attempt<'_>) -> Result<Client<EndpointSet>, LoginError> {
        let discovery = self.provider.discovery().await.ok_or_else(|| unavailable("discovery failed"))?;
        let endpoint = |name: &str| {
            let url = discovery[name].as_str().filter(|url| is_safe_url(url, self.environment));
            url.and_then(|url| oauth2::url::Url::parse(url).ok())
                .ok_or_else(|| unavailable(&format!("the discovery document has no usable {name}")))
        };
        let methods = discovery["token_endpoint_auth_methods_supported"].as_array();
        let takes_basic = methods.is_none_or(|methods| methods.iter().any(|it| it == "client_secret_basic"));
        let client = Client::<EndpointNotSet>::new(ClientId::new(self.id_tokens.audience.clone()))
            .set_auth_uri(AuthUrl::from_url(endpoint("authorization_endpoint")?))
            .set_token_uri(TokenUrl::from_url(endpoint("token_endpoint")?))
            .set_auth_type(if takes_basic { AuthType::BasicAuth } else { AuthType::RequestBody })
            .set_redirect_uri(
                RedirectUrl::new(attempt.callback_url.clone()).map_err(|_| Reason::InternalError)?,
            );
        Ok(match self.secret.clone() {
            Some(secret) => client.set_client_secret(secret),
            None => client,
        })
    }
}

fn unavailable(error: &str) -> LoginError {
    log_failure(error);
    LoginError { reason: Reason::Unavailable, cause: "provider_unavailable" }
}

fn log_failure(error: &str) {
    tracing::warn!(error = truncate(error), "single sign-on failed at the OIDC provider");
}

/// Returns 43 characters. Accounts store the result, so it must never change.
fn digest(domain: &str, text: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(format!("{domain} {text}")))
}

fn as_list(claim: &Value) -> &[Value] {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::super::provider::Location;
    use super::*;
    use crate::identity::{Rate, RateLimiter};

    #[tokio::test]
    async fn abandoned_exchange_counts_against_the_limit() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap();
        let window = Duration::from_secs(3600);
        let tls = rustls::ClientConfig::builder_with_provider(crate::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let provider = Arc::new(Provider::new(Location::Issuer(format!("http://{address}")), tls, window));
        let sign_on = SignOn {
            id_tokens: TokenVerifier {
                keys: KeySource::Provider(provider.clone()),
                algorithms: Vec::new(),
                issuer: String::new(),
                audience: String::new(),
                identity_claim: String::new(),
            },
            provider,
            secret: None,
            scopes: Vec::new(),
            role_claim: String::new(),
            roles: Vec::new(),
            local_users: Vec::new(),
            environment: Environment::Test,
            exchanges: Semaphore::new(1),
        };
        let limiter = Arc::new(RateLimiter::new(Rate { limit: 1, window }));
        let attempt = Attempt { secret: "secret", callback_url: String::new() };
        for expected in [None, Some(Reason::RateLimitExceeded)] {
            let limit = LoginLimit { limiter: Some(&limiter) };
            let result = sign_on.identify(&attempt, String::new(), address.ip(), limit).now_or_never();
            assert_eq!(result.and_then(Result::err).map(|error| error.reason), expected);
        }
    }
}
