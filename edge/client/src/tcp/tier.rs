//! Tiered storage: its location, its backups and its status.

use std::time::Duration;

use wire::tier_status::Status;
use wire::{Payload, Request, tier};

use super::Client;
use crate::Error;
use crate::link::unexpected_payload;

/// Extra request time for every node to try the location.
const STORE_TIMEOUT: Duration = Duration::from_secs(180);

impl Client {
    /// Performs one step, which the response may refuse. Needs the admin permission.
    pub async fn tier(&self, step: tier::Request) -> Result<tier::Response, Error> {
        let payload = self.call_with_extra_timeout(Request::Tier(step), STORE_TIMEOUT).await?;
        let Payload::Tier(response) = payload else { return Err(unexpected_payload()) };
        Ok(response)
    }

    /// Returns the state of tiered storage, also while the store or some nodes are down.
    pub async fn tier_status(&self) -> Result<Status, Error> {
        let Payload::TierStatus(status) = self.call(Request::TierStatus).await? else {
            return Err(unexpected_payload());
        };
        Ok(*status)
    }
}
