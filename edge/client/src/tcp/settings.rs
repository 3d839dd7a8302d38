//! Admin API for the settings of the cluster, of policies and of topics.

use bytes::Bytes;
use types::quota::{Entity, Quotas};
use wire::request::{ConfigScope, SettingChanges};
use wire::{Payload, Request};

use super::Client;
use super::admin::text;
use crate::Error;
use crate::link::unexpected_payload;

impl Client {
    /// Returns the values in effect and the source of each, as JSON text.
    pub async fn describe_config(&self, scope: ConfigScope) -> Result<Bytes, Error> {
        let payload = self.call(Request::DescribeConfig { scope }).await?;
        let Payload::Policies(json) = payload else { return Err(unexpected_payload()) };
        Ok(json)
    }

    /// Changes all of the named settings or none, and keeps the others. A null value removes a setting.
    pub async fn configure(&self, scope: ConfigScope, settings: SettingChanges) -> Result<(), Error> {
        self.call_empty(Request::Configure { scope, settings, dry_run: false }).await
    }

    /// Returns the largest clients of all nodes. A user who may not describe the cluster gets only their own.
    pub async fn list_clients(&self, query: wire::clients::Query) -> Result<wire::clients::List, Error> {
        match self.call(Request::ListClients(Box::new(query))).await? {
            Payload::Clients(list) => Ok(*list),
            _ => Err(unexpected_payload()),
        }
    }

    /// Returns all quotas.
    pub async fn list_quotas(&self) -> Result<Quotas, Error> {
        let Payload::Quotas(quotas) = self.call(Request::ListQuotas).await? else {
            return Err(unexpected_payload());
        };
        Ok(quotas)
    }

    /// Changes all of the named quotas or none, and keeps the others. A null value removes a quota.
    pub async fn set_quota(&self, entity: Entity, rates: SettingChanges) -> Result<(), Error> {
        self.call_empty(Request::SetQuota { entity: Box::new(entity), rates, dry_run: false }).await
    }

    /// The first [`types::OpenGap::LIST_MAX`] gaps of a topic at which Kafka consumers stop.
    pub async fn list_gaps(&self, topic: &str) -> Result<Vec<types::OpenGap>, Error> {
        let Payload::Gaps(gaps) = self.call(Request::ListGaps { topic: text(topic) }).await? else {
            return Err(unexpected_payload());
        };
        Ok(gaps)
    }

    /// Lets all readers pass gaps that [`Self::list_gaps`] has returned, and compaction remove them.
    pub async fn accept_gaps(&self, topic: &str, gaps: &[types::OpenGap]) -> Result<(), Error> {
        let gaps = gaps.iter().map(|gap| gap.lost).collect();
        self.call_empty(Request::AcceptGaps { topic: text(topic), gaps }).await
    }

    /// Gives up unreadable records of a topic, so that readers, compaction and recalls go on without them.
    pub async fn accept_loss(&self, topic: &str, loss: types::AcceptedLoss) -> Result<(), Error> {
        self.call_empty(Request::AcceptLoss { topic: text(topic), loss }).await
    }
}
