//! The target's side of `malachi import kafka`. It needs the admin permission.

use std::ops::Range;

use bytes::{Buf, Bytes};
use types::Offset;
use types::acl::{Effect, Rule};
use types::mirror::{FinishedRuns, Report};
use types::settings::Changes;
pub use wire::import::ImportedOffset;
use wire::import::{Append, BATCHES_MAX, Guard, Response, Step, Target};
use wire::request::SettingChanges;
use wire::{Payload, Request, backup};

use super::Client;
use super::rules::parts;
use crate::Error;
use crate::link::unexpected_payload;

/// The batches of one request, unless a single one is larger.
const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The machine version from which offsets can jump.
const JUMPS_SINCE: u16 = 7;

/// The import of one topic. Every call may be repeated, also by two processes at once.
#[derive(Clone, Debug)]
pub struct TopicImport {
    client: Client,
    target: Target,
    guard: Option<Box<Guard>>,
}

impl Client {
    /// Addresses the import of `topic`. `source` identifies the original, in up to 255 printable bytes.
    #[must_use]
    pub fn import(&self, topic: &str, source: &str) -> TopicImport {
        TopicImport {
            client: self.clone(),
            target: Target { topic: topic.to_owned().into(), source: source.to_owned() },
            guard: None,
        }
    }
}

impl TopicImport {
    /// Makes [`create`](Self::create) and [`change_rules`](Self::change_rules) fail with `not_importing` if the
    /// import of a selected topic is finished. Its source starts with `source_prefix`, and its whole name matches the
    /// regular expression `include`, but not `exclude`.
    #[must_use]
    pub fn unless_promoted(self, source_prefix: String, include: &str, exclude: &str) -> Self {
        let guard = Guard { source_prefix, include: include.to_owned(), exclude: exclude.to_owned() };
        Self { guard: Some(Box::new(guard)), ..self }
    }

    /// Finds a running Kafka consumer that has an offset in an earlier topic of this name.
    pub async fn earlier_reader(&self) -> Result<Option<backup::KafkaReader>, Error> {
        let search = backup::Request::FindKafkaReader { topic: self.target.topic.clone() };
        match self.client.call(Request::Backup(search)).await? {
            Payload::Backup(backup::Response::KafkaReader(reader)) => Ok(reader),
            _ => Err(unexpected_payload()),
        }
    }

    /// Creates the topic with one partition for each start offset. Retention is off unless `settings` limit it.
    pub async fn create(
        &self,
        starts: &[u64],
        settings: &[(String, String)],
        dry_run: bool,
    ) -> Result<(), Error> {
        let settings = settings.iter().cloned().map(|(name, value)| (name.into(), Some(value.into())));
        let starts = starts.iter().copied().map(Offset).collect();
        let settings = SettingChanges(settings.collect());
        self.step(Step::Create { starts, settings, dry_run, guard: self.guard.clone() }).await.map(drop)
    }

    /// The offset at which each partition continues. Fails with `data_loss` if the cluster has lost earlier ones.
    pub async fn ends(&self) -> Result<Vec<u64>, Error> {
        match self.step(Step::Ends).await? {
            Payload::Import(Response::Offsets(ends)) => Ok(ends),
            _ => Err(unexpected_payload()),
        }
    }

    /// Durably extends a partition that ends at `offsets.start` to `offsets.end`, with whole fetched batches. The
    /// caller leaves out the aborted ones. After an error, [`ends`](Self::ends) tells where to continue.
    pub async fn append(
        &self,
        partition: u32,
        mut offsets: Range<u64>,
        mut batches: Bytes,
    ) -> Result<(), Error> {
        let bytes_max = APPEND_BYTES_MAX.min(self.client.encoding().frame_bytes_max / 2);
        loop {
            let (len, next) = find_cut(&batches, bytes_max).unwrap_or((batches.len(), offsets.end));
            let end = next.min(offsets.end).max(offsets.start);
            let append = Append {
                target: self.target.clone(),
                partition,
                offsets: Offset(std::mem::replace(&mut offsets.start, end))..Offset(end),
                batches: batches.split_to(len),
            };
            self.client.call(Request::ImportAppend(append)).await?;
            if batches.is_empty() {
                return Ok(());
            }
        }
    }

    /// Returns batches as a Kafka consumer gets them, and the offset at which to read on.
    pub async fn read(&self, partition: u32, from: u64) -> Result<(Bytes, u64), Error> {
        match self.step(Step::Read { partition, from: Offset(from) }).await? {
            Payload::Import(Response::Batches { next, batches }) => Ok((batches, next)),
            _ => Err(unexpected_payload()),
        }
    }

    /// Deletes each partition's records below an offset, unless the topic's cleanup policy lacks `delete`.
    pub async fn trim(&self, starts: &[u64]) -> Result<(), Error> {
        self.step(Step::Trim { starts: starts.iter().copied().map(Offset).collect() }).await.map(drop)
    }

    /// Sets a consumer group's offsets. Fails with `group_active` if it has members or own commits on the topic.
    pub async fn set_offsets(&self, group: &str, offsets: Vec<ImportedOffset>) -> Result<(), Error> {
        self.step(Step::SetOffsets { group: group.to_owned().into(), offsets }).await.map(drop)
    }

    /// Sets a share group's start offset in each partition, and drops what it has finished above them. Fails with
    /// `group_active` if it has members on the topic.
    pub async fn set_share_starts(&self, group: &str, starts: &[u64]) -> Result<(), Error> {
        let starts = starts.iter().copied().map(Offset).collect();
        self.step(Step::SetShareStarts { group: group.to_owned().into(), starts }).await.map(drop)
    }

    /// Like [`Self::set_share_starts`], and then has the group finish the `finished` offsets. Fails with
    /// `upgrade_pending` or `malformed_request` before a finalized release 0.7.
    pub async fn set_share_progress(
        &self,
        group: &str,
        starts: &[u64],
        finished: FinishedRuns,
    ) -> Result<(), Error> {
        let starts = starts.iter().copied().map(Offset).collect();
        self.step(Step::SetShareProgress { group: group.to_owned().into(), starts, finished }).await.map(drop)
    }

    /// Changes all of the named settings of a group or none, while the topic is being imported.
    pub async fn configure_group(&self, group: &str, settings: Changes) -> Result<(), Error> {
        let step = Step::ConfigureGroup { group: group.to_owned().into(), settings: settings.into() };
        self.step(step).await.map(drop)
    }

    /// Adds empty partitions, unless the topic has `total` already.
    pub async fn grow(&self, total: u32) -> Result<(), Error> {
        self.step(Step::Grow { total }).await.map(drop)
    }

    /// Records how far the copy is, and changes the topic's settings. Does both or neither.
    pub async fn report(&self, report: Report, settings: Changes) -> Result<(), Error> {
        self.step(Step::Report { report: Box::new(report), settings: settings.into() }).await.map(drop)
    }

    /// Changes ACLs while the topic is being imported. Nothing is ever allowed that neither the old rules nor the
    /// new ones allow.
    pub async fn change_rules(&self, added: &[Rule], removed: &[Rule]) -> Result<(), Error> {
        for rules in parts(Effect::Deny, added) {
            self.step(Step::AddRules { rules, guard: self.guard.clone() }).await?;
        }
        for rules in parts(Effect::Allow, removed) {
            self.step(Step::RemoveRules { rules, guard: self.guard.clone() }).await?;
        }
        Ok(())
    }

    /// Opens the topic to producers and retention.
    pub async fn finish(&self) -> Result<(), Error> {
        self.step(Step::Finish).await.map(drop)
    }

    /// Like [`finish`](Self::finish), when the source is lost. The partitions of a topic without compaction continue
    /// above all offsets that the source may have used.
    pub async fn force_finish(&self) -> Result<(), Error> {
        self.check_jumps().await?;
        self.step(Step::ForceFinish).await.map(drop)
    }

    /// Like an [`append`](Self::append) without batches, for any number of offsets. They never count as records.
    pub async fn jump(&self, partition: u32, offsets: Range<u64>) -> Result<(), Error> {
        self.check_jumps().await?;
        let offsets = Offset(offsets.start)..Offset(offsets.end);
        self.step(Step::Jump { partition, offsets }).await.map(drop)
    }

    /// Fails with `upgrade_pending` until release 0.7 is finalized. A node of 0.6 would call the step malformed.
    async fn check_jumps(&self) -> Result<(), Error> {
        let status = self.client.upgrade_status(None).await?;
        if status.machine_version < JUMPS_SINCE {
            return Err(Error::Refused(wire::Reason::UpgradePending));
        }
        Ok(())
    }

    async fn step(&self, step: Step) -> Result<Payload, Error> {
        self.client.call(Request::Import { target: self.target.clone(), step }).await
    }
}

/// The position and the base offset of the first batch that needs a further request.
fn find_cut(batches: &[u8], bytes_max: usize) -> Option<(usize, u64)> {
    let mut rest = batches;
    let mut count = 0;
    loop {
        let at = batches.len() - rest.len();
        let base = rest.try_get_u64().ok()?;
        let len = rest.try_get_u32().ok()?;
        rest = rest.get(len as usize..)?;
        if count == BATCHES_MAX || count > 0 && batches.len() - rest.len() > bytes_max {
            return Some((at, base));
        }
        count += 1;
    }
}
