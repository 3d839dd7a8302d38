//! Topic migration between vnodes: fence and export on the source, insert on the target, extract from the
//! source.
//!
//! `ring_change` orders these steps and handles failures. This module guarantees:
//! - A fenced topic does not change until it is unfenced or extracted.
//! - A fence belongs to one migration and is not exported. No other migration can remove or use it.
//! - A topic appears in the target all at once. A large export is first staged there in parts, as plain bytes.
//! - An insert never overwrites a topic. If the topic is present, it must be identical.
//! - A command with an older lease token than the highest seen is refused.
//!
//! Extracted topics leave no tombstone, because topic ids are never reused.

use bytes::{Bytes, BytesMut};
use types::codec::Codec;
use types::{FenceToken, TopicId, limits};

use super::ownership::RingView;
use super::tables::Tables;
use super::{Ownership, Refusal, Reply, Topic, Vnode};
use crate::machine::Version;

/// Names one part of a topic's encoded export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct PartId {
    pub topic: TopicId,
    pub index: u32,
}

/// Identifies one migration of topics between vnodes. Chosen by the initiator and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct MigrationId(pub u128);

/// Arguments of the `BeginMigration`, `EndMigration` and `ExtractTopic` commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Migration {
    pub topic: TopicId,
    pub id: MigrationId,
    /// The proposer's lease token.
    pub lease: FenceToken,
}

/// All metadata of one topic. It comes from [`Vnode::export`] or the validating decoder, so its rows are
/// consistent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// Holds exactly one topic, whose `last_migration` is the migration it was exported for.
    pub(super) tables: Tables,
}

impl Export {
    /// The lowest machine version of a vnode that accepts this export.
    #[must_use]
    pub fn version(&self) -> Version {
        self.tables.version()
    }

    /// Whether two exports are identical apart from their migration ids.
    #[must_use]
    pub fn is_same_topic(&self, other: &Self) -> bool {
        let without_migration = |export: &Self| {
            let mut tables = export.tables.clone();
            let (id, _) = export.topic();
            tables.topics.get_mut(id).expect("an export has its topic").last_migration = None;
            tables
        };
        without_migration(self) == without_migration(other)
    }

    #[must_use]
    pub fn topic(&self) -> (TopicId, &Topic) {
        self.tables.topics.iter().next().expect("an export has one topic")
    }

    /// Builds a vnode that contains only this topic and owns no token range.
    #[must_use]
    pub fn into_vnode(self) -> Vnode {
        let ring_view = RingView { ring_version: 0, ownership: Ownership::Nothing };
        let version = self.version();
        Vnode { tables: self.tables, ring_view, ..Vnode::new(version) }
    }

    /// The migration that the topic was fenced for. For an unfenced topic, the migration that brought it to
    /// the exporting vnode.
    #[must_use]
    pub fn migration(&self) -> Option<MigrationId> {
        self.topic().1.last_migration
    }
}

impl Vnode {
    /// Refuses a command from an earlier lease holder.
    pub(super) fn check_lease(&self, lease: FenceToken) -> Result<(), Refusal> {
        if lease < self.lease { Err(Refusal::StaleFence) } else { Ok(()) }
    }

    pub(super) fn begin_migration(&mut self, migration: Migration) -> Result<Reply, Refusal> {
        self.check_lease(migration.lease)?;
        if self.tables.topics.get(migration.topic).is_none() {
            return Err(Refusal::NoSuchTopic);
        }
        match self.migrating.get(&migration.topic) {
            Some(id) if *id != migration.id => return Err(Refusal::Migrating),
            Some(_) => {}
            None => self.check_fits(migration.topic)?,
        }
        self.lease = migration.lease;
        self.migrating.insert(migration.topic, migration.id);
        Ok(Reply::MigrationBegun)
    }

    /// Checks that the export fits a vnode's snapshot. A fenced topic cannot grow, so it still fits when
    /// inserted.
    fn check_fits(&self, topic: TopicId) -> Result<(), Refusal> {
        let bytes = self.tables.bytes_of(topic);
        let limit = limits::RAFT_SNAPSHOT_BYTES_MAX;
        if bytes > limit { Err(Refusal::TopicTooLarge) } else { Ok(()) }
    }

    pub(super) fn end_migration(&mut self, migration: Migration) -> Result<Reply, Refusal> {
        self.check_lease(migration.lease)?;
        if self.migrating.get(&migration.topic).is_some_and(|id| *id != migration.id) {
            return Err(Refusal::Migrating);
        }
        self.lease = migration.lease;
        self.migrating.remove(&migration.topic);
        Ok(Reply::MigrationEnded)
    }

    pub(super) fn extract_topic(&mut self, migration: Migration) -> Result<Reply, Refusal> {
        self.check_lease(migration.lease)?;
        let is_present = self.tables.topics.get(migration.topic).is_some();
        if is_present && self.migrating.get(&migration.topic) != Some(&migration.id) {
            return Err(Refusal::NotFenced);
        }
        self.lease = migration.lease;
        let export = self.export(migration.topic).map(Box::new);
        self.migrating.remove(&migration.topic);
        self.tables.remove_topic(migration.topic);
        Ok(Reply::TopicExtracted(export))
    }

    pub(super) fn stage_topic(
        &mut self,
        lease: FenceToken,
        part: PartId,
        bytes: &[u8],
    ) -> Result<Reply, Refusal> {
        self.check_lease(lease)?;
        if self.tables.topics.get(part.topic).is_some() {
            return Err(Refusal::StaleExport);
        }
        // The copy does not pin the buffer of the entry.
        self.staged.insert(part, Bytes::copy_from_slice(bytes));
        Ok(Reply::PartStaged)
    }

    #[must_use]
    pub fn has_part(&self, part: PartId) -> bool {
        self.staged.contains_key(&part)
    }

    pub(super) fn insert_staged(
        &mut self,
        lease: FenceToken,
        topic: TopicId,
        parts: u32,
    ) -> Result<Reply, Refusal> {
        self.check_lease(lease)?;
        let mut encoded = BytesMut::new();
        for index in 0..parts {
            encoded.extend_from_slice(self.staged.get(&PartId { topic, index }).ok_or(Refusal::StaleExport)?);
        }
        let export = Export::decode(encoded.freeze()).map_err(|_| Refusal::InvalidCommand)?;
        if export.topic().0 != topic || export.version() > self.version {
            return Err(Refusal::InvalidCommand);
        }
        let reply = self.insert_topic(lease, export)?;
        self.staged.retain(|part, _| part.topic != topic);
        Ok(reply)
    }

    pub(super) fn insert_topic(&mut self, lease: FenceToken, export: Export) -> Result<Reply, Refusal> {
        self.check_lease(lease)?;
        if export.migration().is_none() {
            return Err(Refusal::NotFenced);
        }
        let (id, topic) = export.topic();
        if self.tables.topics.get(id).is_some() {
            // Accept an exact duplicate. Any difference means that the topic has changed since, or did not
            // come from this export.
            if self.tables.copy_topic(id) != export.tables {
                return Err(Refusal::StaleExport);
            }
            self.lease = lease;
            return Ok(Reply::TopicInserted);
        }
        // The migration has finished. The topic may have been inserted and deleted since this command was
        // sent.
        if self.ring_view.is_assigned(topic.name.as_str().as_bytes()) {
            return Err(Refusal::StaleExport);
        }
        if self.tables.topics.conflicts_with(topic) {
            return Err(Refusal::AlreadyExists);
        }
        if self.tables.topics.live_count() >= limits::TOPICS_MAX {
            return Err(Refusal::TooManyTopics);
        }
        self.lease = lease;
        self.add_tables(export.tables);
        Ok(Reply::TopicInserted)
    }

    /// Copies a topic's metadata, tagged with the migration it is fenced for. Returns `None` for an unknown
    /// topic.
    #[must_use]
    pub fn export(&self, topic: TopicId) -> Option<Export> {
        self.tables.topics.get(topic)?;
        let mut tables = self.tables.copy_topic(topic);
        if let Some(id) = self.migrating.get(&topic) {
            tables.topics.get_mut(topic).expect("copied above").last_migration = Some(*id);
        }
        Some(Export { tables })
    }

    /// The migration that a topic is fenced for.
    #[must_use]
    pub fn migration_of(&self, topic: TopicId) -> Option<MigrationId> {
        self.migrating.get(&topic).copied()
    }

    /// The fenced topics, sorted by id.
    pub fn migrating(&self) -> impl Iterator<Item = (TopicId, MigrationId)> {
        self.migrating.iter().map(|(topic, id)| (*topic, *id))
    }

    /// The highest lease token that the vnode has accepted.
    #[must_use]
    pub fn lease(&self) -> FenceToken {
        self.lease
    }
}
