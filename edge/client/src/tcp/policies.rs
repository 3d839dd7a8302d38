//! Admin API for storage policies.
//!
//! Policies are exchanged as JSON text. The broker defines which settings exist.

use bytes::Bytes;
use wire::{Payload, Request};

use super::Client;
use super::admin::text;
use crate::Error;
use crate::link::unexpected_payload;

impl Client {
    /// Creates or replaces a storage policy from a JSON object of settings. An omitted setting inherits the
    /// cluster default, and `null` disables it.
    pub async fn define_policy(&self, name: &str, json: &str) -> Result<(), Error> {
        let json = Bytes::copy_from_slice(json.as_bytes());
        self.call_empty(Request::DefinePolicy { name: text(name), json }).await
    }

    /// Deletes a storage policy. Fails while a topic is bound to it, unless `force` is set.
    pub async fn delete_policy(&self, name: &str, force: bool) -> Result<(), Error> {
        self.call_empty(Request::DeletePolicy { name: text(name), force }).await
    }

    /// Binds a topic to a storage policy. `None` unbinds it, and its own settings apply again.
    pub async fn bind_policy(&self, topic: &str, name: Option<&str>) -> Result<(), Error> {
        self.call_empty(Request::BindTopicPolicy { topic: text(topic), name: name.and_then(text) }).await
    }

    /// Returns a topic's effective settings and the source of each, as JSON text.
    pub async fn topic_policy(&self, topic: &str) -> Result<Bytes, Error> {
        let payload = self.call(Request::GetPolicy { topic: text(topic) }).await?;
        let Payload::Policies(json) = payload else { return Err(unexpected_payload()) };
        Ok(json)
    }

    /// Returns all storage policies sorted by name, as JSON text.
    pub async fn list_policies(&self) -> Result<Bytes, Error> {
        let Payload::Policies(json) = self.call(Request::ListPolicies).await? else {
            return Err(unexpected_payload());
        };
        Ok(json)
    }
}
