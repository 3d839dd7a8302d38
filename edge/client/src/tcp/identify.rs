//! Asks a broker for its cluster and mode before the client sends it credentials.
//!
//! This guards against mistakes, such as an address that now leads to another cluster. Only TLS protects
//! against a server that lies.

use std::sync::Arc;

use types::limits;
use wire::{Payload, Reason, Request, features};

use super::client::string;
use super::{Credentials, Options, Transport};
use crate::Error;
use crate::link::{Link, Received, into_payload, unexpected_payload};

impl Transport {
    /// Connects, performs the TLS handshake if configured, and checks that the broker may see the
    /// credentials. The caller must apply a timeout.
    ///
    /// # Errors
    /// Besides network errors: [`Error::WrongCluster`] and [`Error::CredentialsRequired`].
    pub async fn open(options: &Options) -> Result<Self, Error> {
        let mut transport = Self::connect(options).await?;
        let needs_development = matches!(options.credentials, Credentials::DevelopmentPassword { .. });
        if options.cluster_id.is_none() && !needs_development {
            return Ok(transport);
        }
        let hello = match transport.early_hello(options).await {
            Ok(Payload::Hello(hello)) => hello,
            Ok(_) => return Err(unexpected_payload()),
            Err(Error::Refused(Reason::AuthRequired)) if needs_development => {
                return Err(Error::CredentialsRequired);
            }
            // An older broker, as during a rolling upgrade. Its cluster id can be checked only after the
            // login.
            Err(Error::Refused(Reason::AuthRequired)) => {
                drop(transport);
                return Self::connect(options).await;
            }
            Err(error) => return Err(error),
        };
        options.check_cluster_id(hello.cluster_id)?;
        if needs_development && hello.features & features::DEVELOPMENT == 0 {
            return Err(Error::CredentialsRequired);
        }
        Ok(transport)
    }

    async fn early_hello(&mut self, options: &Options) -> Result<Payload, Error> {
        let mut link = Link::new(limits::FRAME_BYTES_UNAUTHENTICATED_MAX);
        let features = features::EARLY_HELLO | features::CLUSTER_ID;
        link.send(&Request::Hello { client: string(options.client_name.as_bytes()), features }, ());
        loop {
            let (outgoing, incoming) = link.buffers();
            let read =
                self.transfer(outgoing, incoming).await.map_err(|error| Error::Network(Arc::new(error)))?;
            if let Some(Received::Response((), response)) = link.receive()? {
                return into_payload(response);
            }
            if read == Some(0) {
                return Err(Error::Closed);
            }
        }
    }
}
