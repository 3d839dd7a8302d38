//! Restores a backup: checks it and the target, adds policies and users, stages replicas, and publishes topics.

mod choose;
mod plan;
mod rename;
mod retention;
mod stage;

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use client::topic_setup::Limit;
use metadata::cluster::PolicyName;
use metadata::vnode::Settings;
use serde::Serialize;
use types::{TopicId, TopicName, WallTime};
use wire::Reason;
use wire::backup::Request;

use crate::location::id_at;
use crate::manifest::{Manifest, Summary, Topic};
use crate::{Cluster, Error, Location, Meter, Result, access, join, verify};
use plan::{Piece, TopicIds};
use stage::Job;

/// Upper bound on the fields of a request besides its frames or its export.
const REQUEST_OVERHEAD_BYTES: usize = 256;

/// Options of [`restore`].
#[derive(Debug)]
pub struct RestoreOptions {
    /// The backup's id. The default is the first that began after `until`, or else the latest.
    pub backup: Option<String>,
    /// Restores only these topics and their policies. Empty means everything, into a cluster without topics.
    pub topics: Vec<String>,
    /// Restores the only one of `topics` under this name. The original may still exist, and is not changed.
    pub new_name: Option<TopicName>,
    /// Leaves out the records that were appended later. From 1970 to 9999.
    pub until: Option<SystemTime>,
    /// Accepts a backup that is damaged or partial, or lists gaps. Consumers are told of the gaps.
    pub allow_gaps: bool,
    /// The age limit, in milliseconds, for the topics that would otherwise lose records to theirs.
    pub retention_ms: Option<Limit>,
    /// The size limit for the topics that would otherwise lose records to theirs.
    pub retention_bytes: Option<Limit>,
    /// Turns [`Error::WouldExpire`] into warnings.
    pub allow_expiry: bool,
    /// Checks the backup and the cluster, and writes nothing.
    pub dry_run: bool,
}

/// What a restore did, or would do.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The backup's id.
    pub id: String,
    pub topics: usize,
    pub records: u64,
    /// Whether `records` also counts those that compaction has removed.
    pub compacted: bool,
    pub users: usize,
    pub policies: usize,
    pub warnings: Vec<String>,
}

struct Plan<'a> {
    name: &'a str,
    topic: &'a Topic,
    id: TopicId,
    policy: Option<String>,
    settings: Settings,
    pieces: Vec<Piece<'a>>,
}

/// Restores a backup into a running cluster. Repeating an interrupted call resumes it.
pub async fn restore(
    cluster: &Cluster,
    location: &Location,
    options: &RestoreOptions,
    meter: &Meter,
) -> Result<Restored> {
    let (mut manifest, mut warnings) = choose::backup(location, &cluster.id(), options).await?;
    warnings.extend(select(&mut manifest, options)?);
    let new_name = options.new_name.as_ref().filter(|name| options.topics != [name.as_str()]);
    warnings.extend(new_name.map(|name| rename::apply(&mut manifest, name)).transpose()?);
    let millis =
        options.until.and_then(|time| time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok());
    let (until, target) = (WallTime(millis.unwrap_or(u64::MAX)), cluster.id());
    let backup = manifest.id.clone();
    let ids = |topic: &Topic| TopicIds::new(&target, &backup, topic, until, new_name);
    warnings.extend(skip_restored(cluster, &mut manifest, options, ids).await?);

    let verify::Scan { prefixes, damaged } = verify::scan(location, &manifest, until, meter).await?;
    let problems = damaged.iter().map(verify::Damage::describe);
    if !options.allow_gaps && damaged.iter().any(|damage| !damage.gaps.is_empty()) {
        return Err(Error::Damaged(problems.collect()));
    }
    warnings.extend(problems);
    let mut plans = Vec::new();
    for (name, topic) in &manifest.topics {
        let pieces = plan::pieces(topic, &prefixes);
        let id = ids(topic).with_gaps(&pieces).first_unused(cluster, topic).await?;
        let settings = topic.export.topic().1.ext.settings.clone();
        plans.push(Plan { name, topic, id, settings, policy: topic.policy().map(str::to_owned), pieces });
    }
    let exports = plans.iter().map(|plan| plan.export().len());
    let largest = exports.chain(prefixes.values().map(|prefix| prefix.batch_bytes_max)).max();
    let bytes_max = request_bytes_max(cluster, largest.unwrap_or(0))?;
    let pieces = plans.iter().flat_map(|plan| &plan.pieces);
    let records = pieces.filter_map(|piece| Some(piece.row.end()?.since(piece.row.start))).sum();
    warnings.extend(retention::check(cluster, &mut plans, &mut manifest.policies, options).await?);

    meter.begin("restoring", records);
    warnings.extend(access::restore_policies(cluster, &manifest.policies, options.dry_run).await?);
    warnings.extend(access::restore_users(cluster, &manifest.users, options.dry_run).await?);
    if !options.dry_run {
        for plan in &mut plans {
            plan.place(cluster).await?;
        }
        let jobs: Vec<_> = plans.iter().flat_map(Plan::jobs).collect();
        cluster
            .for_each(jobs, async |cluster, job| job.run(cluster, location, bytes_max, meter).await)
            .await?;
        for plan in &plans {
            for job in plan.jobs() {
                job.confirm(cluster).await?;
            }
            plan.publish(cluster).await?;
        }
    }
    let (topics, users, policies) = (plans.len(), manifest.users.len(), manifest.policies.len());
    Ok(Restored {
        id: backup,
        topics,
        records,
        compacted: manifest.is_compacted(),
        users,
        policies,
        warnings,
    })
}

/// Narrows the manifest to the chosen topics. Returns warnings about what it lacks.
fn select(manifest: &mut Manifest, options: &RestoreOptions) -> Result<Vec<String>> {
    if let Some(name) = options.topics.iter().find(|name| !manifest.topics.contains_key(*name)) {
        return Err(Error::NotFound(format!("backup {} has no topic {name}", manifest.id)));
    }
    if !options.topics.is_empty() {
        manifest.users.clear();
        manifest.omitted.clear();
        manifest.topics.retain(|name, _| options.topics.contains(name));
        manifest
            .policies
            .retain(|name, _| manifest.topics.values().any(|topic| topic.policy() == Some(name)));
    }
    let Summary { gaps, partial, .. } = manifest.summary();
    if !partial.is_empty() && !options.allow_gaps {
        return Err(Error::Partial(partial));
    }
    if !gaps.is_empty() && !options.allow_gaps {
        return Err(Error::Incomplete(gaps));
    }
    let mut warnings: Vec<_> = gaps.iter().map(|gap| format!("the backup lacks {gap}")).collect();
    warnings.extend(partial.iter().map(|text| format!("the backup is partial: {text}")));
    if options.until.is_some_and(|time| id_at(time) > manifest.id) {
        warnings.push("the backup began before the chosen time, and lacks the records in between".to_owned());
    }
    Ok(warnings)
}

/// Removes the topics that an earlier run has published, with a warning each. Fails if others are in the way.
async fn skip_restored(
    cluster: &Cluster,
    manifest: &mut Manifest,
    options: &RestoreOptions,
    ids: impl Fn(&Topic) -> TopicIds,
) -> Result<Vec<String>> {
    let (mut warnings, mut conflicts) = (Vec::new(), Vec::new());
    for name in cluster.topics().await? {
        match manifest.topics.remove(&name) {
            Some(topic)
                if cluster
                    .export(&name)
                    .await?
                    .is_some_and(|found| ids(&topic).contains(found.topic().0)) =>
            {
                warnings.push(format!("topic {name} was restored by an earlier run"));
            }
            None if !options.topics.is_empty() => {}
            Some(_) | None => conflicts.push(name),
        }
    }
    if conflicts.is_empty() {
        return Ok(warnings);
    }
    Err(Error::Target(format!(
        "the cluster already has these topics: {} (`--topic TOPIC --as NAME` restores one under a free name)",
        join(&conflicts)
    )))
}

/// How many bytes of frames fit in one request. Fails if that is less than `needed`.
fn request_bytes_max(cluster: &Cluster, needed: usize) -> Result<usize> {
    let limit = cluster.client.server_info().frame_bytes_max as usize;
    match needed + REQUEST_OVERHEAD_BYTES {
        needed if needed > limit => {
            Err(Error::Target(format!("this backup needs a MALACHI_MAX_FRAME_SIZE of at least {needed}")))
        }
        _ => Ok(limit - REQUEST_OVERHEAD_BYTES),
    }
}

impl Plan<'_> {
    async fn place(&mut self, cluster: &Cluster) -> Result<()> {
        for piece in &mut self.pieces {
            let segment = piece.id_in(self.id);
            piece.row.replicas =
                plan::place(cluster, self.topic, self.policy.as_deref(), self.settings.replicas(), segment)
                    .await?;
        }
        Ok(())
    }

    fn jobs(&self) -> impl Iterator<Item = Job<'_>> {
        self.pieces.iter().map(|piece| Job {
            original: piece.original,
            segment: piece.id_in(self.id),
            row: &piece.row,
            content: piece.content,
        })
    }

    fn export(&self) -> Bytes {
        let segments = self.pieces.iter().map(|piece| (piece.id_in(self.id), piece.row.clone())).collect();
        let policy = self.policy.as_ref().map(|name| PolicyName::new(name.as_bytes()).expect("a valid name"));
        let mut export = self.topic.export.clone();
        export.set_settings(self.settings.clone());
        export.encode_restored(self.id, policy, &segments)
    }

    async fn publish(&self, cluster: &Cluster) -> Result<()> {
        let publish = Request::Publish { topic: self.name.to_owned().into(), export: self.export() };
        match cluster.call(wire::Request::Backup(publish)).await {
            Err(error) if error.is(Reason::AlreadyExists) => {}
            result => return result.map(drop),
        }
        // An attempt whose reply was lost may have succeeded.
        let found = cluster.export(self.name).await?.filter(|found| found.topic().0 == self.id);
        found
            .map(drop)
            .ok_or_else(|| Error::Target(format!("topic {} was created during the restore", self.name)))
    }
}
