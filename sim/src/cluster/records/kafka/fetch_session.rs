//! The client's side of fetch sessions (KIP-227). It turns a full fetch into an incremental one, and completes the
//! response from the earlier ones. The reader's checks therefore also apply to what the node has left out.
//!
//! After a lost response, this client repeats its epoch on a new connection, where real ones start over.

use bytes::Bytes;
use kafka::ErrorCode;
use kafka::messages::fetch_request::{FetchTopic, ForgottenTopic};
use kafka::messages::fetch_response::PartitionData;
use kafka::messages::{FetchRequest, FetchResponse};
use types::NodeId;
use types::collections::SortedMap;

use super::{Checked, Client, unexpected};
use crate::cluster::world::World;

/// Clients of earlier versions stand for those that have no sessions.
const SESSION_VERSION: i16 = 12;

/// What a client knows after a response. With the default, it asks for a new session.
#[derive(Clone, Debug, Default)]
pub(super) struct FetchSession {
    id: i32,
    next_epoch: i32,
    version: i16,
    asked: FetchTopic,
    /// The results that the node need not repeat, without their records.
    known: SortedMap<i32, PartitionData>,
}

impl World {
    /// Sends a fetch of one topic. Unless the connection or the session fails, `then` gets a result for each partition,
    /// in their order.
    pub(super) fn ask_fetch(
        &mut self,
        socket: (Client, NodeId),
        version: i16,
        mut request: FetchRequest,
        then: impl FnOnce(&mut Self, &[PartitionData]) -> Checked + 'static,
    ) -> Checked {
        if version < SESSION_VERSION {
            return self.ask(socket, version, request, move |world, response| {
                then(world, &response.responses[0].partitions)
            });
        }
        let mut session = self.kafka().fetch_sessions.get(&socket).cloned().unwrap_or_default();
        session.abridge(version, &mut request);
        let id = session.id;
        self.ask(socket, version, request, move |world, response| {
            let is_incremental = session.next_epoch > 0;
            match ErrorCode::try_from_code(response.error_code) {
                None => {}
                Some(ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch)
                    if is_incremental =>
                {
                    world.summary.fetch_sessions_lost += 1;
                    world
                        .kafka()
                        .fetch_sessions
                        .insert(socket, FetchSession { id, ..FetchSession::default() });
                    return Ok(());
                }
                Some(_) => return unexpected(&response),
            }
            world.summary.incremental_fetches += u64::from(is_incremental);
            let Some(results) = session.complete(&response) else { return unexpected(&(session, response)) };
            world.kafka().fetch_sessions.insert(socket, session);
            then(world, &results)
        })?;
        // No run is long enough for the node to evict a connected session, but this has the same effect.
        if id != 0 && self.is_unlucky(0.02) {
            let close = FetchRequest::default().with_session_id(id);
            self.ask((Client::SessionCloser, socket.1), version, close, |_, _| Ok(()))?;
        }
        Ok(())
    }
}

impl FetchSession {
    /// Removes what the session already has from a full fetch.
    fn abridge(&mut self, version: i16, request: &mut FetchRequest) {
        let topic = &mut request.topics[0];
        let before = std::mem::replace(&mut self.asked, topic.clone());
        // A scenario can replace the client, and a session cannot change between topic names and ids.
        if version != self.version || before.topic != topic.topic || before.topic_id != topic.topic_id {
            self.version = version;
            self.next_epoch = 0;
        }
        request.session_id = self.id;
        request.session_epoch = self.next_epoch;
        if self.next_epoch == 0 {
            self.known.clear();
            return;
        }
        let mut forgotten =
            ForgottenTopic::default().with_topic(topic.topic.clone()).with_topic_id(topic.topic_id);
        for earlier in &before.partitions {
            if topic.partitions.iter().all(|asked| asked.partition != earlier.partition) {
                forgotten.partitions.push(earlier.partition);
            }
        }
        topic.partitions.retain(|asked| !before.partitions.contains(asked));
        request.forgotten_topics_data.push(forgotten);
    }

    /// Returns `None` if the response has a partition that the session lacks, or omits one that is new or had an error.
    fn complete(&mut self, response: &FetchResponse) -> Option<Vec<PartitionData>> {
        let listed = response.responses.iter().flat_map(|topic| &topic.partitions);
        let mut news: SortedMap<i32, PartitionData> =
            listed.map(|data| (data.partition_index, data.clone())).collect();
        let mut before = std::mem::take(&mut self.known);
        let mut results = Vec::new();
        for asked in &self.asked.partitions {
            let data = news.remove(&asked.partition).or_else(|| before.remove(&asked.partition))?;
            if data.error_code == 0 && data.preferred_read_replica.0 < 0 {
                self.known.insert(asked.partition, data.clone().with_records(Some(Bytes::new())));
            }
            results.push(data);
        }
        self.id = response.session_id;
        self.next_epoch = if self.id == 0 { 0 } else { self.next_epoch + 1 };
        news.is_empty().then_some(results)
    }
}
