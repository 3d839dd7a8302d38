//! Coordinator topics, which store Kafka consumer groups and transactional ids.
//!
//! A Kafka group spans topics, so its name hashes to one of [`limits::COORDINATOR_TOPICS`] internal ones. Such
//! a topic has no ranges, and no client can name it. It is a topic so that routing, resharding and recovery
//! need no second mechanism. Only the coordinator knows what the bytes of a group mean.
//!
//! Transactional ids have topics of their own, in which each is stored as a group without members.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use types::codec::{self, Codec, Reader, Writer};
use types::collections::{SortedMap, SortedSet};
use types::keyspace::KeyHash;
use types::{GroupName, ProducerId, TopicId, TopicName, WallTime, limits};

use super::{Refusal, Reply, Topic, Vnode};

/// The encoded groups of one coordinator topic. Its coordinator refuses growth well before this.
const BYTES_MAX: usize = 3 * limits::COORDINATOR_TOPIC_BYTES_MAX;

/// What a coordinator topic stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coordinator {
    epoch: u64,
    groups: OrdMap<GroupName, Arc<StoredGroup>>,
    /// The transactions, by producer and number, that a forced recovery found committed. Their rows may be lost.
    commits: Arc<SortedSet<(ProducerId, u64)>>,
    /// Derived from `groups`.
    bytes: usize,
}

/// A Kafka group. Members are separate rows, so that a change to one writes only that one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct StoredGroup {
    pub header: Bytes,
    /// By member id.
    pub members: SortedMap<Arc<str>, Bytes>,
}

/// Arguments of [`Command::OpenCoordinator`](super::Command::OpenCoordinator).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct OpenCoordinator {
    #[codec(valid = TopicName::is_internal)]
    pub name: TopicName,
    /// The topic's id, or an unused one if it does not exist.
    pub id: TopicId,
    /// A lower bound for the epoch. Other vnodes remember epochs, which must therefore keep rising after a
    /// restore or forced recovery has lost this row.
    pub now: WallTime,
}

/// Arguments of [`Command::StoreGroup`](super::Command::StoreGroup).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct StoreGroup {
    pub topic: TopicId,
    /// Must be the topic's current coordinator epoch.
    pub epoch: u64,
    pub group: GroupName,
    /// `None` deletes the group.
    pub header: Option<Bytes>,
    /// The members that change. `None` removes one.
    pub members: Vec<(Arc<str>, Option<Bytes>)>,
}

impl Coordinator {
    /// Rises whenever a node starts to coordinate these groups.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    #[must_use]
    pub fn group(&self, name: &GroupName) -> Option<&StoredGroup> {
        self.groups.get(name).map(Arc::as_ref)
    }

    /// Sorted bytewise by name.
    pub fn groups(&self) -> impl Iterator<Item = (&GroupName, &StoredGroup)> {
        self.groups.iter().map(|(name, group)| (name, group.as_ref()))
    }

    #[must_use]
    pub fn has_recovered_commit(&self, producer: ProducerId, number: u64) -> bool {
        self.commits.contains(&(producer, number))
    }

    fn store(&mut self, store: StoreGroup) -> Result<(), Refusal> {
        let before = self.group(&store.group);
        // The copies keep a small row from pinning a whole log entry or snapshot.
        let after = store.header.map(|header| {
            let mut members = before.map(|it| it.members.clone()).unwrap_or_default();
            for (id, row) in store.members {
                match row {
                    Some(row) => members.insert(id, Bytes::copy_from_slice(&row)),
                    None => members.remove(&id),
                };
            }
            StoredGroup { header: Bytes::copy_from_slice(&header), members }
        });
        let size = |it: Option<&StoredGroup>| it.map_or(0, |it| store.group.encoded_len() + it.encoded_len());
        let bytes = self.bytes - size(before) + size(after.as_ref());
        if bytes > BYTES_MAX {
            return Err(Refusal::CoordinatorFull);
        }
        self.bytes = bytes;
        match after {
            Some(after) => self.groups.insert(store.group, Arc::new(after)),
            None => self.groups.remove(&store.group),
        };
        Ok(())
    }
}

impl Codec for Coordinator {
    const BYTES_MIN: usize = <(u64, u32, u32)>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.epoch.encode_to(out);
        self.commits.encode_to(out);
        out.put_rows(self.groups.len(), self.groups().map(|(name, group)| (name.clone(), group)));
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let mut table = Self { epoch: reader.read()?, commits: Arc::new(reader.read()?), ..Self::default() };
        for row in reader.rows()? {
            let (name, mut group): (GroupName, StoredGroup) = row?;
            for bytes in group.members.values_mut().chain([&mut group.header]) {
                *bytes = Bytes::copy_from_slice(bytes);
            }
            table.bytes += name.encoded_len() + group.encoded_len();
            table.groups.insert(name, Arc::new(group));
        }
        Ok(table)
    }
}

impl Vnode {
    /// The id and rows of a coordinator topic. `None` until it is first opened.
    #[must_use]
    pub fn coordinator(&self, name: &TopicName) -> Option<(TopicId, &Coordinator)> {
        let (id, topic) = self.topic_by_name(name)?;
        Some((id, topic.coordinator.as_deref()?))
    }

    /// The coordinator topics. Their names are adjacent, so this visits no others.
    pub fn coordinators(&self) -> impl Iterator<Item = (&TopicName, &Coordinator)> {
        let topics = self.tables.topics.by_name_from("@");
        topics.map_while(|(_, topic)| Some((&topic.name, topic.coordinator.as_deref()?)))
    }

    /// Replaces the `rows` of transactional ids and adds `commits`. No Raft command reaches this.
    pub fn recover_coordinator(
        &mut self,
        name: TopicName,
        rows: Vec<(GroupName, Bytes)>,
        commits: SortedSet<(ProducerId, u64)>,
        now: WallTime,
    ) {
        let unused = u128::from(KeyHash::Xxh32.of(name.as_str().as_bytes())) << 64 | u128::from(now.0);
        let id = self.tables.topics.id_of(&name).unwrap_or(TopicId(unused));
        if self.stored(id).is_none() && !commits.is_empty() {
            self.tables.topics.insert(id, new_topic(name));
        }
        let topic = self.tables.topics.get_mut(id);
        let Some(table) = topic.and_then(|it| it.coordinator.as_deref_mut()) else { return };
        Arc::make_mut(&mut table.commits).extend(commits);
        for (group, header) in rows {
            let Some(row) = table.groups.get_mut(&group) else { continue };
            table.bytes = table.bytes + header.len() - row.header.len();
            Arc::make_mut(row).header = header;
        }
    }

    pub(super) fn open_coordinator(&mut self, open: OpenCoordinator) -> Result<Reply, Refusal> {
        let OpenCoordinator { name, id, now } = open;
        if !self.owns(&name) {
            return Err(Refusal::NotOwner);
        }
        if self.tables.topics.id_of(&name) != Some(id) && !self.tables.topics.insert(id, new_topic(name)) {
            return Err(Refusal::AlreadyExists);
        }
        let table = self.coordinator_mut(id)?;
        table.epoch = table.epoch.saturating_add(1).max(now.0);
        Ok(Reply::CoordinatorOpened { topic: id, epoch: table.epoch })
    }

    pub(super) fn store_group(&mut self, store: StoreGroup) -> Result<Reply, Refusal> {
        let table = self.coordinator_mut(store.topic)?;
        if table.epoch != store.epoch {
            return Err(Refusal::CoordinatorReplaced);
        }
        table.store(store).map(|()| Reply::GroupStored)
    }

    fn coordinator_mut(&mut self, id: TopicId) -> Result<&mut Coordinator, Refusal> {
        let topic = self.writable_tables(id)?.topics.get_mut(id);
        topic.and_then(|topic| topic.coordinator.as_deref_mut()).ok_or(Refusal::NoSuchTopic)
    }
}

fn new_topic(name: TopicName) -> Topic {
    let keyspace = types::Keyspace::from_bits(1).expect("the smallest keyspace");
    Topic { coordinator: Some(Box::default()), ..Topic::new(name, keyspace, KeyHash::Xxh32) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::RaftIndex;

    use super::*;
    use crate::vnode::Command;

    const TOPIC: TopicId = TopicId(1);

    fn apply(vnode: &mut Vnode, command: &Command) -> Reply {
        vnode.apply(RaftIndex(vnode.applied().0 + 1), &command.encode())
    }

    fn open(vnode: &mut Vnode, now: u64) -> Reply {
        let open = OpenCoordinator { name: TopicName::coordinator(7), id: TOPIC, now: WallTime(now) };
        apply(vnode, &Command::OpenCoordinator(open))
    }

    fn change(epoch: u64, member: &str, bytes: Option<usize>) -> StoreGroup {
        let members = vec![(member.into(), bytes.map(|bytes| vec![0; bytes].into()))];
        StoreGroup {
            topic: TOPIC,
            epoch,
            group: GroupName::new(b"g").unwrap(),
            header: Some("h".into()),
            members,
        }
    }

    #[test]
    fn epoch_rises_whatever_the_clock_says_and_fences_earlier_coordinators() {
        let mut vnode = Vnode::default();
        for (now, epoch) in [(50, 50), (10, 51), (90, 90)] {
            assert_eq!(open(&mut vnode, now), Reply::CoordinatorOpened { topic: TOPIC, epoch });
        }
        assert_eq!(vnode.store_group(change(51, "a", Some(1))), Err(Refusal::CoordinatorReplaced));
    }

    #[test]
    fn groups_survive_a_snapshot_in_a_topic_that_is_neither_listed_nor_restorable() {
        let mut vnode = Vnode::default();
        let name = TopicName::coordinator(7);
        open(&mut vnode, 1);
        for (member, bytes) in [("a", Some(1)), ("b", Some(2)), ("a", None)] {
            assert_eq!(apply(&mut vnode, &Command::StoreGroup(change(1, member, bytes))), Reply::GroupStored);
        }
        let (_, group) = vnode.coordinator(&name).unwrap().1.groups().next().unwrap();
        assert_eq!(Vec::from_iter(group.members.keys().map(|id| &**id)), ["b"]);
        assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap(), vnode);

        let listed = vnode.topics().chain(vnode.topics_from("")).count();
        assert_eq!((listed, vnode.topic_count(), vnode.leaf_count()), (0, 0, 0));
        assert!(vnode.topic_overview(TOPIC).is_none() && TopicName::new(name.as_str().as_bytes()).is_err());
        let restore = Command::RestoreTopic(Box::new(vnode.export(TOPIC).unwrap()));
        assert_eq!(apply(&mut Vnode::default(), &restore), Reply::Refused(Refusal::InvalidTopicName));
    }

    #[test]
    fn topic_size_is_bounded() {
        let mut table = Coordinator { bytes: BYTES_MAX - 100, ..Coordinator::default() };
        assert_eq!(table.store(change(0, "a", Some(50))), Ok(()));
        assert_eq!(table.store(change(0, "b", Some(50))), Err(Refusal::CoordinatorFull));
        assert_eq!(table.store(StoreGroup { header: None, ..change(0, "a", None) }), Ok(()));
        assert_eq!(table.store(change(0, "b", Some(50))), Ok(()));
    }
}
