//! What the target adds to the plan of `archive`: a topic's id, settings and replicas.

use archive::restore::{self, Row};
use bytes::Bytes;
use metadata::cluster::PolicyName;
use metadata::machine::Version;
use metadata::vnode::{Export, ProducerPage, Remote, Settings, TransactionKey};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use types::collections::SortedSet;
use types::settings::{Binding, Defaults, MIN_INSYNC_REPLICAS, REPLICAS};
use types::{Codec as _, LostOffsets, NodeId, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};
use wire::Reason;
use wire::backup::{Request, Response};
use wire::request::SettingChanges;

use super::stage::StagedSegment;
use crate::cluster::retry;
use crate::{Cluster, Error, Result};

/// The ids that one restore may give to one topic. They are derived, so that a repeated command finds the replicas
/// that it staged and the topics that it published. There are several, because a deleted topic's id is spent.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicIds(u128);

impl TopicIds {
    const LOW_BITS: u128 = 0xffff;
    /// The low bits, and 32 that depend on the rows.
    const VARIABLE_BITS: u128 = 0xffff_ffff_ffff;

    /// `began` identifies the backup, also after a take-over has repeated it under another number.
    pub(super) fn new(cluster: &Cluster, began: WallTime, export: &Export, until: WallTime) -> Self {
        // Restores under different names must not share an id: each vnode could accept one of them.
        let cluster = cluster.client.cluster_id();
        let (id, row) = export.topic();
        let hash = digest(&SHA256, format!("{cluster} {} {id} {} {}", began.0, until.0, row.name).as_bytes());
        Self(
            u128::from_be_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
                & !Self::LOW_BITS,
        )
    }

    pub(super) fn contains(self, id: TopicId) -> bool {
        (id.0 ^ self.0) & !Self::VARIABLE_BITS == 0
    }

    /// The backup may decay, be repaired or be cut elsewhere between two runs. The replicas of the first then do
    /// not fit.
    fn with_rows(self, rows: &[Row]) -> Self {
        let mut crc = crc32fast::Hasher::new();
        for row in rows {
            crc.update(format!("{} {} {};", row.id, row.end(), row.segment.lost()).as_bytes());
        }
        Self(self.0 ^ (u128::from(crc.finalize()) << Self::LOW_BITS.count_ones()))
    }

    /// The first id that the cluster has never used. Fails if the cluster accepts no restore.
    async fn first_unused(self, cluster: &Cluster, placement: &Placement) -> Result<TopicId> {
        for id in (self.0..=self.0 | Self::LOW_BITS).map(TopicId) {
            let probe = SegmentId { range: RangeId { topic: id, seq: RangeSeq(0) }, seq: SegmentSeq(0) };
            match placement.choose(cluster, probe).await {
                Err(error) if error.is(Reason::AlreadyExists) => {}
                result => return result.map(|_| id),
            }
        }
        Err(client::Error::Refused(Reason::AlreadyExists).into())
    }
}

/// What will decide where a topic's replicas go. The cluster gets none of it before the records are copied, so that an
/// interrupted restore leaves nothing behind.
pub(super) struct Placement {
    policy: Option<Bytes>,
    settings: SettingChanges,
    replicas: Option<u8>,
}

impl Placement {
    /// `settings` are those that the restore adds to the cluster.
    pub(super) fn new(topic: &Export, policy: Option<&Value>, settings: &SettingChanges) -> Self {
        Self {
            policy: policy.map(|definition| definition.to_string().into()),
            settings: settings.clone(),
            replicas: topic.topic().1.settings.get(REPLICAS).and_then(|text| text.parse().ok()),
        }
    }

    /// `None` if the nodes cannot meet the rules.
    async fn choose(&self, cluster: &Cluster, segment: SegmentId) -> Result<Option<Vec<NodeId>>> {
        let policy = self.policy.clone();
        let settings = self.settings.clone();
        match cluster.step(Request::Place { segment, policy, settings, replicas: self.replicas }).await {
            Ok(Response::Replicas(nodes)) => Ok(Some(nodes)),
            Ok(_) => Err(Error::bad_response()),
            Err(error) if error.is(Reason::Unsupported) => Err(Error::Target(
                "MALACHI_RETENTION_ORPHAN_SWEEP=delete would delete replicas while they are restored; unset it"
                    .to_owned(),
            )),
            Err(error) if error.is(Reason::InsufficientDomains) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// A restore must work on whatever a disaster has left, so a factor that is too high is kept for later.
pub(super) async fn factor_warnings(cluster: &Cluster, plans: &[Plan]) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if plans.iter().all(|plan| plan.settings.get(REPLICAS).is_none()) {
        return Ok(warnings);
    }
    let status = cluster.client.cluster().await?;
    let nodes = status.nodes.iter().filter(|node| node.state == client::NodeState::Active).count() as u64;
    for Plan { name, settings, .. } in plans {
        let Some(factor) = settings.number(REPLICAS).filter(|factor| *factor > nodes) else { continue };
        let mut warning =
            format!("topic {name} has only {nodes} of its {factor} replicas until nodes are added");
        if settings.number(MIN_INSYNC_REPLICAS) > Some(nodes) {
            warning += ", and refuses writes unless you lower its min.insync.replicas";
        }
        warnings.push(warning);
    }
    Ok(warnings)
}

pub(super) fn policy_of(export: &Export) -> Option<&str> {
    export.topic().1.policy.as_ref().map(|name| name.as_str())
}

pub(super) struct Plan {
    pub(super) name: String,
    original: Export,
    pub(super) id: TopicId,
    pub(super) policy: Option<String>,
    pub(super) settings: Settings,
    placement: Placement,
    pub(super) rows: Vec<Row>,
    /// Set if the topic is cut by time: the transactions that commit if that leaves them open.
    pub(super) commits: Option<SortedSet<TransactionKey>>,
    /// The losses at which no consumer of the restored topic stops.
    pub(super) accepted: Vec<LostOffsets>,
    /// Whether the topic is trashed in the backup, and the operator has asked for it by name.
    undeletes: bool,
    /// Whether the dead letters of the original will count for the restored topic.
    inherits_letters: bool,
}

impl Plan {
    pub(super) async fn new(
        cluster: &Cluster,
        original: Export,
        is_named: bool,
        ids: TopicIds,
        rows: Vec<Row>,
        placement: Placement,
    ) -> Result<Self> {
        let id = ids.with_rows(&rows).first_unused(cluster, &placement).await?;
        let row = original.topic().1;
        let policy = policy_of(&original).map(str::to_owned);
        let settings = row.settings.clone();
        let undeletes = row.is_trashed() && is_named;
        let name = if undeletes { row.name.to_string() } else { row.label(original.topic().0) };
        let inherits_letters =
            original.has_dead_letters() && cluster.machine_version().await? >= Version::RELEASE_0_7;
        Ok(Self {
            name,
            original,
            id,
            policy,
            settings,
            placement,
            rows,
            commits: None,
            accepted: Vec::new(),
            undeletes,
            inherits_letters,
        })
    }

    /// Sends the records to the target's location, unless tiering is off. The upload replaces each `remote`.
    pub(super) fn drop_replicas(&mut self, policy: Option<&Value>) {
        let by_policy = policy.and_then(|it| it.get("tier")).map(|switch| *switch == true);
        let own = Defaults::default().layers(Binding::None, &self.settings).resolve();
        let is_tiered = by_policy.unwrap_or(own.tier.value) && !self.original.topic().1.is_recalled;
        for row in self.rows.iter_mut().filter(|_| is_tiered) {
            if let Some(piece) = row.pieces.first().filter(|_| row.end() > row.segment.start) {
                row.segment = row.segment.evicted_to(Remote { has_gaps: false, ..piece.remote });
            }
        }
    }

    pub(super) async fn place(&mut self, cluster: &Cluster) -> Result<()> {
        for row in self.rows.iter_mut().filter(|row| !row.segment.is_evicted()) {
            let Some(replicas) = self.placement.choose(cluster, row.id_in(self.id)).await? else {
                return Err(Error::Target(format!(
                    "the nodes cannot meet the placement rules of topic {}; add nodes, or first define its policy \
                     ({}) or the cluster's rules (`malachi config set`) differently",
                    self.name,
                    policy_of(&self.original).unwrap_or("none"),
                )));
            };
            row.segment.replicas = replicas;
        }
        Ok(())
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = StagedSegment<'_>> {
        let staged = self.rows.iter().filter(|row| !row.segment.is_evicted());
        staged.map(|row| StagedSegment { segment: row.id_in(self.id), row })
    }

    /// The part of the topic's metadata that must fit in one request.
    pub(super) fn export(&self) -> Result<Bytes> {
        Ok(self.restored_export()?.encode())
    }

    pub(super) fn restored_export(&self) -> Result<Export> {
        self.restored(&self.original.clone().without_producers())
    }

    fn restored(&self, original: &Export) -> Result<Export> {
        let policy = self.policy.as_ref().map(|name| PolicyName::new(name.as_bytes()).expect("a valid name"));
        let bytes = original.encode_restored(self.id, policy, &restore::segments(&self.rows, self.id));
        let invalid = || Error::Damaged(vec![format!("the metadata of topic {} is inconsistent", self.name)]);
        let mut export = Export::decode(bytes).map_err(|_| invalid())?;
        let now = crate::wall_time(std::time::SystemTime::now());
        export.set_settings(self.settings.clone());
        export.accept_losses(&self.accepted);
        if self.inherits_letters {
            export.inherit_dead_letters(original.topic().0);
        }
        export.restart_trash_period(now);
        if self.undeletes {
            export.undelete(now).map_err(|_| invalid())?;
        }
        if let Some(commits) = &self.commits {
            export.set_commits(commits.iter().copied());
        }
        Ok(export)
    }

    /// Fails if a running Kafka consumer would take the restored topic for the one that it has read.
    pub(super) async fn check_name(&self, cluster: &Cluster) -> Result<()> {
        let row = self.original.topic().1;
        if row.is_trashed() && !self.undeletes {
            return Ok(());
        }
        match cluster.step(Request::FindKafkaReader { topic: row.name.to_string().into() }).await? {
            Response::KafkaReader(None) => Ok(()),
            Response::KafkaReader(Some(reader)) => Err(Error::ConsumersMaySkip(reader.objection(&self.name))),
            _ => Err(Error::bad_response()),
        }
    }

    /// `bytes_max` is what fits in one request.
    pub(super) async fn publish(&self, cluster: &Cluster, bytes_max: usize) -> Result<()> {
        let row = self.original.topic().1;
        let steps = publishing_steps(self.restored(&self.original)?, bytes_max);
        // A reshard or another restore can displace the staged pages, so every attempt sends them all.
        let attempt = async || {
            for step in &steps {
                cluster.client.call(wire::Request::Backup(step.clone())).await?;
            }
            Result::Ok(())
        };
        match retry(attempt).await {
            // An attempt whose reply was lost may have succeeded. A trashed topic has no other conflict.
            Err(error) if error.is(Reason::AlreadyExists) => {}
            result => return result,
        }
        if row.is_trashed() && !self.undeletes
            || cluster.export(&self.name).await?.is_some_and(|found| found.topic().0 == self.id)
        {
            return Ok(());
        }
        Err(self.name_taken())
    }

    pub(super) fn name_taken(&self) -> Error {
        Error::Target(format!("topic {} was created during the restore", self.name))
    }
}

/// The producer snapshots go ahead in pages, unless they are small.
fn publishing_steps(export: Export, bytes_max: usize) -> Vec<Request> {
    let (topic_id, row) = export.topic();
    let topic = Bytes::from(row.name.to_string());
    let bytes_max = bytes_max.saturating_sub(topic.len());
    if export.producer_bytes() <= ProducerPage::BYTES {
        let whole = export.encode();
        if whole.len() <= bytes_max {
            return vec![Request::Publish { topic, export: whole, pages: 0 }];
        }
    }
    let mut steps = Vec::new();
    for (index, page) in (0..).zip(export.producer_pages(ProducerPage::BYTES.min(bytes_max / 2))) {
        steps.push(Request::StageProducers { topic: topic.clone(), topic_id, index, page: page.to_bytes() });
    }
    let pages = steps.len() as u32;
    steps.push(Request::Publish { topic, export: export.without_producers().encode(), pages });
    steps
}
