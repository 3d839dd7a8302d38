//! Admin API for the transactions of Kafka producers.

use wire::transactions::{TransactionList, Withheld};
use wire::{Payload, Request};

use super::Client;
use super::admin::text;
use crate::Error;
use crate::link::unexpected_payload;

impl Client {
    /// Returns the oldest unfinished transactions: all, or those with this topic or transactional id.
    pub async fn transactions(
        &self,
        topic: Option<&str>,
        id: Option<&str>,
    ) -> Result<TransactionList, Error> {
        match self
            .call(Request::ListTransactions { topic: topic.and_then(text), id: id.and_then(text) })
            .await?
        {
            Payload::Transactions(list) => Ok(*list),
            _ => Err(unexpected_payload()),
        }
    }

    /// Aborts a listed transaction. Fails with `no_such_transaction` if it has committed.
    pub async fn abort_transaction(&self, id: &str, number: u64) -> Result<(), Error> {
        self.call_empty(Request::AbortTransaction { id: text(id), number }).await
    }

    /// Says which records of a topic open transactions keep from its consumers.
    pub async fn withheld(&self, topic: &str) -> Result<Withheld, Error> {
        match self.call(Request::DescribeWithheld { topic: text(topic) }).await? {
            Payload::Withheld(withheld) => Ok(withheld),
            _ => Err(unexpected_payload()),
        }
    }
}
