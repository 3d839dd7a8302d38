//! What the writer with version 1 of Kafka's transactions does differently from the other [`writers`].
//!
//! It adds each partition before it writes there, keeps its epoch from one transaction to the next, and repeats an
//! EndTxn until that is answered. The network often holds its first EndTxn, and delivers it in the next transaction.
//!
//! [`writers`]: super::writers

use broker::ConnectionId;
use kafka::ErrorCode;
use kafka::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka::messages::{AddPartitionsToTxnRequest, EndTxnRequest};
use types::NodeId;
use types::collections::SortedSet;

use super::super::transactions::{TRANSACTION, transactional_id};
use super::super::{name_of, unexpected};
use super::writers::{Partition, Session};
use super::{Checked, Client, SECOND};
use crate::cluster::world::World;

/// The last version of both requests that does not belong to version 2.
const VERSION: i16 = 3;

/// The writer's current transaction.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) added: SortedSet<Partition>,
    /// Whether it commits, once it has asked for an end.
    pub(super) ending: Option<bool>,
    /// The connection with the held EndTxn of this transaction, and that of the one before.
    held_end: Option<ConnectionId>,
    previous_end: Option<ConnectionId>,
}

impl World {
    /// Adds the partition of the writer's batch, and then sends that.
    pub(super) fn add_careless_partition(&mut self, client: usize, node: NodeId) -> Checked {
        let Session { id, epoch, target, .. } = *self.session_of(client);
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(name_of(target.topic))
            .with_partitions(vec![target.number]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(transactional_id(client))
            .with_v3_and_below_producer_id(id.cast_signed().into())
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(vec![topic]);
        let sender = Client::Careless(client);
        self.with_coordinator((sender, node), TRANSACTION, client, move |world, coordinator| {
            world.ask((sender, coordinator), VERSION, request, move |world, response| {
                let result = &response.results_by_topic_v3_and_below[0].results_by_partition[0];
                if let Some(error) = ErrorCode::try_from_code(result.partition_error_code) {
                    return world.on_coordinator_error(client, error);
                }
                world.session_of(client).progress.added.insert(target);
                world.send_kafka_batch(client, node)
            })
        })
    }

    /// Delivers the previous transaction's EndTxn, now that this one has records to lose.
    pub(super) fn deliver_previous_end(&mut self, client: usize) {
        let Some(connection) = self.session_of(client).progress.previous_end.take() else { return };
        self.summary.late_ends += u64::from(self.release_requests(connection));
        let resumes_at = self.clock.now + SECOND / 10;
        let writer = &mut self.careless().writers[client];
        writer.idle_until = writer.idle_until.max(resumes_at);
    }

    /// Sends the first EndTxn of the transaction, or repeats it.
    pub(super) fn end_version_1_transaction(&mut self, client: usize, node: NodeId) -> Checked {
        let ending = self.session_of(client).progress.ending;
        let commits = ending.unwrap_or_else(|| self.choose_end(client));
        let is_held = ending.is_none() && self.is_unlucky(0.6);
        let session = self.session_of(client);
        session.progress.ending = Some(commits);
        let request = EndTxnRequest::default()
            .with_transactional_id(transactional_id(client))
            .with_producer_id(session.id.cast_signed().into())
            .with_producer_epoch(session.epoch)
            .with_committed(commits);
        let sender = Client::Careless(client);
        self.with_coordinator((sender, node), TRANSACTION, client, move |world, coordinator| {
            world.ask((sender, coordinator), VERSION, request, move |world, response| {
                if let Some(error) = ErrorCode::try_from_code(response.error_code) {
                    return world.on_coordinator_error(client, error);
                }
                world.on_version_1_end(client, commits);
                Ok(())
            })?;
            if is_held {
                world.session_of(client).progress.held_end = world.hold_requests(sender, coordinator);
            }
            Ok(())
        })
    }

    fn on_version_1_end(&mut self, client: usize, commits: bool) {
        let session = self.session_of(client);
        let transaction = std::mem::take(&mut session.transaction);
        session.progress = Progress { previous_end: session.progress.held_end, ..Progress::default() };
        if commits {
            self.on_careless_commit(&transaction);
        }
    }

    fn on_coordinator_error(&mut self, client: usize, error: ErrorCode) -> Checked {
        match error {
            _ if error.is_retriable() || error == ErrorCode::ConcurrentTransactions => {
                self.session_of(client).last_error = format!("{error:?}");
            }
            // The topic is sealed or elastic, the transaction has timed out, or the operator has aborted it.
            ErrorCode::InvalidTopicException
            | ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState => self.end_session(client),
            _ => return unexpected(&(client, self.session_of(client), error)),
        }
        Ok(())
    }
}
