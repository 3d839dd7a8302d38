//! Asks a broker for its cluster and mode before the client sends it credentials.
//!
//! This guards against mistakes, such as an address that now leads to another cluster. Only TLS protects
//! against a server that lies.

use std::sync::Arc;

use types::limits;
use wire::{Request, Response, features};

use super::client::string;
use super::{Credentials, Options, Transport};
use crate::Error;
use crate::link::{Link, Received};

impl Transport {
    /// Connects, performs the TLS handshake if configured, and checks that the broker may see the
    /// credentials. The caller must apply a timeout.
    ///
    /// # Errors
    /// Besides network errors: [`Error::BrokerTooOld`], [`Error::WrongCluster`] and
    /// [`Error::CredentialsRequired`].
    pub async fn open(options: &Options) -> Result<Self, Error> {
        let mut transport = Self::connect(options).await?;
        let needs_development = matches!(options.credentials, Credentials::DevelopmentPassword { .. });
        if options.cluster_id.is_none() && !needs_development {
            return Ok(transport);
        }
        let hello = options.check_broker(transport.early_hello(options).await?, features::EARLY_HELLO)?;
        if needs_development && hello.features & features::DEVELOPMENT == 0 {
            return Err(Error::CredentialsRequired);
        }
        Ok(transport)
    }

    async fn early_hello(&mut self, options: &Options) -> Result<Response, Error> {
        let mut link = Link::new(limits::FRAME_BYTES_UNAUTHENTICATED_MAX);
        let features = features::EARLY_HELLO | features::CLUSTER_ID;
        link.send(
            &Request::Hello {
                client: string(options.client_name.as_bytes()),
                features,
                software: String::new(),
            },
            (),
        );
        loop {
            let (outgoing, incoming) = link.buffers();
            let read =
                self.transfer(outgoing, incoming).await.map_err(|error| Error::Network(Arc::new(error)))?;
            if let Some(Received::Response((), response)) = link.receive()? {
                return Ok(response);
            }
            if read == Some(0) {
                return Err(Error::Closed);
            }
        }
    }
}
