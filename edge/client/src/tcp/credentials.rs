//! The ways in which a client proves who it is.

use std::io::{self, Read};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use types::limits;
use wire::Request;

use super::client::string;
use crate::Error;

/// How the client logs in. Passwords and tokens are sent in plaintext unless TLS is enabled.
#[derive(Clone)]
pub enum Credentials {
    /// A user name and password.
    Password {
        /// The user to log in as.
        user: String,
        /// That user's password.
        password: String,
    },
    /// A default password, sent only to a broker that reports development mode. Connecting to any other broker
    /// fails with [`Error::CredentialsRequired`], and so cannot lock out a real user of the same name.
    DevelopmentPassword {
        /// The user to log in as.
        user: String,
        /// That user's default password.
        password: String,
    },
    /// The client certificate of the TLS configuration, which names the user.
    Certificate,
    /// A JSON Web Token. The broker ends the connection when it expires, and the client logs in again.
    Token(TokenSource),
}

impl Credentials {
    /// Builds the login request for a new connection. Needed only with a bare [`Transport`](super::Transport).
    ///
    /// # Errors
    /// A failure of the token source is an [`Error::ConnectFailed`], which producers and consumers retry.
    pub async fn login_request(&self) -> Result<Request, Error> {
        Ok(match self {
            Self::Password { user, password } | Self::DevelopmentPassword { user, password } => {
                Request::Auth { username: string(user.as_bytes()), password: string(password.as_bytes()) }
            }
            Self::Certificate => Request::MtlsAuth,
            Self::Token(source) => {
                let jwt = source.token().await.map_err(|error| {
                    Error::ConnectFailed(Arc::new(io::Error::other(format!("cannot get a token: {error}"))))
                })?;
                Request::TokenAuth { jwt: Some(jwt.into()) }
            }
        })
    }
}

impl std::fmt::Debug for Credentials {
    /// Omits the password and the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Password { user, .. } | Self::DevelopmentPassword { user, .. } => {
                f.debug_struct("Password").field("user", user).finish_non_exhaustive()
            }
            Self::Certificate => f.write_str("Certificate"),
            Self::Token(_) => f.write_str("Token"),
        }
    }
}

type TokenFuture = Pin<Box<dyn Future<Output = io::Result<String>> + Send>>;

/// Supplies a token for every new connection. Cheap to clone.
#[derive(Clone)]
pub struct TokenSource(Arc<dyn Fn() -> TokenFuture + Send + Sync>);

impl TokenSource {
    /// Calls `fetch` for every connection, possibly concurrently, within the connect timeout. If it caches
    /// tokens, it must replace them before they expire: a refused token is a permanent error.
    pub fn new<F>(fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<String>> + Send + 'static,
    {
        Self(Arc::new(move || Box::pin(fetch())))
    }

    /// Always supplies `token`, so the client stops working when it expires.
    pub fn fixed(token: impl Into<String>) -> Self {
        let token = token.into();
        Self::new(move || std::future::ready(Ok(token.clone())))
    }

    /// Reads a file that another program keeps current, such as a Kubernetes service account token.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        let path: PathBuf = path.into();
        // The process may change its working directory.
        let path = std::path::absolute(&path).unwrap_or(path);
        let read = move || {
            let limit = limits::FRAME_BYTES_UNAUTHENTICATED_MAX as u64;
            let text = std::fs::File::open(&path).and_then(|file| types::text::read(file.take(limit)));
            text.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
        };
        Self::new(move || {
            let task = tokio::task::spawn_blocking(read.clone());
            async { task.await? }
        })
    }

    async fn token(&self) -> io::Result<String> {
        match self.0().await?.trim() {
            // A file is empty for a moment while it is rewritten.
            "" => Err(io::Error::other("the token is empty")),
            token => Ok(token.to_owned()),
        }
    }
}
