//! The elastic topics that a Kafka consumer has read without a group.
//!
//! Such a consumer follows no rebalance, so it would miss the keys that a split moves, or take their history for new
//! records. A *hold* therefore stops automatic splits and merges, until the topic's owner lifts it for good. Manual
//! ones are not affected. It belongs to machine version 7.

use bytes::BytesMut;
use imbl::OrdMap;
use types::TopicId;
use types::codec::{Codec, Reader, Writer};
use types::quota::Client;

use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Refusal, Reply, Vnode};
use crate::machine::Version;
use crate::sections::Error;

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
enum Hold {
    /// Names the first such consumer.
    For(Client) = 0,
    Lifted = 1,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SplitHolds {
    rows: OrdMap<TopicId, Hold>,
}

impl SplitHolds {
    pub(super) fn reader(&self, topic: TopicId) -> Option<&Client> {
        match self.rows.get(&topic)? {
            Hold::For(reader) => Some(reader),
            Hold::Lifted => None,
        }
    }
}

impl Table for SplitHolds {
    const SECTION: u16 = 280;
    const SINCE: Version = Version::RELEASE_0_7;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        if let Some(hold) = from.rows.get(&topic) {
            self.rows.insert(topic, hold.clone());
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        self.rows.remove(&topic);
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.rows.get(&topic).map_or(0, |hold| row_bytes(&topic, hold))
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.rows.len(), self.rows.iter().map(|(topic, hold)| (*topic, hold)));
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        for row in reader.rows()? {
            let (topic, hold): (TopicId, Hold) = row?;
            if tables.topics.get(topic).is_none() {
                return Err(Error::Inconsistent("a hold on splits has no topic"));
            }
            tables.split_holds.rows.insert(topic, hold);
        }
        Ok(())
    }
}

impl Tables {
    pub(super) fn hold_splits(&mut self, topic: TopicId, reader: Client) -> Result<Reply, Refusal> {
        self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        self.split_holds.rows.entry(topic).or_insert(Hold::For(reader));
        Ok(Reply::TopicAltered)
    }

    pub(super) fn allow_splits(&mut self, topic: TopicId) -> Result<Reply, Refusal> {
        let reply = self.set_pin(topic, None)?;
        if let Some(hold) = self.split_holds.rows.get_mut(&topic) {
            *hold = Hold::Lifted;
        }
        Ok(reply)
    }
}

impl Vnode {
    /// The Kafka consumer for whose sake the topic does not split or merge by itself.
    #[must_use]
    pub fn splits_held_for(&self, topic: TopicId) -> Option<&Client> {
        self.tables.split_holds.reader(topic)
    }

    /// Whether [`Command::HoldSplits`](super::Command::HoldSplits) would make a difference.
    #[must_use]
    pub fn can_hold_splits(&self, topic: TopicId) -> bool {
        self.version >= Version::RELEASE_0_7
            && self.stored(topic).is_some_and(|row| !row.is_fixed() && row.life.accepts_appends())
            && !self.tables.split_holds.rows.contains_key(&topic)
    }
}
