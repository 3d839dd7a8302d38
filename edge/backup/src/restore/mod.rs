//! Restores a backup: checks it and the target, stages replicas, adds settings and users, and publishes topics.

mod choose;
mod losses;
mod offsets;
mod plan;
mod retention;
mod share_groups;
mod stage;
mod tier;
mod to_time;

use archive::exports::Topic;
use archive::restore::{Inventory, Mode};
use client::topic_setup::Limit;
use serde::Serialize;
use types::collections::SortedMap;
use types::{TopicId, TopicName, WallTime};
use wire::Reason;
use wire::tier_status::{Status, TierState};

use crate::access::{self, Policies};
use crate::catalog::{Backup, Summary};
use crate::cluster::retry;
use crate::settings::{self, Additions};
use crate::{Cluster, Error, Location, Meter, Result, join, verify};
use plan::{Placement, Plan, TopicIds, policy_of};
use tier::Destination;
use to_time::Rewind;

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
    /// Leaves out the records that were appended later.
    pub until: Option<WallTime>,
    /// Accepts a backup that is damaged or partial, or lists gaps. Consumers are notified of the gaps.
    pub allow_gaps: bool,
    /// Restores the records beyond the common cut of the topics with transactions too.
    pub allow_partial_transactions: bool,
    /// The age limit, in milliseconds, for the topics that would otherwise lose records to theirs.
    pub retention_ms: Option<Limit>,
    /// The size limit for the topics that would otherwise lose records to theirs.
    pub retention_bytes: Option<Limit>,
    /// Turns [`Error::WouldExpire`] into warnings.
    pub allow_expiry: bool,
    /// Overrides [`Error::ConsumersMaySkip`].
    pub force: bool,
    /// Writes replicas even if the cluster has a location.
    pub into_replicas: bool,
    /// Makes the cluster the owner of the source location. Excludes `topics` and `until`.
    pub take_over: bool,
    /// Lets a take-over accept credentials that cannot delete.
    pub without_delete: bool,
    /// Checks the backup and the cluster, and writes nothing.
    pub dry_run: bool,
}

impl RestoreOptions {
    fn wants(&self, topic: &str) -> bool {
        self.topics.is_empty() || self.topics.iter().any(|name| name == topic)
    }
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
    /// The topics whose new records get offsets above all that their originals may have used.
    pub jumped_topics: usize,
    pub users: usize,
    pub policies: usize,
    pub warnings: Vec<String>,
}

/// A restore that has passed its checks, and has written nothing.
struct Prepared<'a> {
    backup: Backup<'a>,
    plans: Vec<Plan>,
    policies: Policies,
    additions: Additions,
    destination: Option<Destination>,
    /// The frames that fit in one request.
    bytes_max: usize,
    warnings: Vec<String>,
}

/// Restores a backup into a running cluster. Repeating an interrupted call resumes it.
pub async fn restore(
    cluster: &Cluster,
    location: &Location,
    options: &RestoreOptions,
    meter: &Meter,
) -> Result<Restored> {
    let mut prepared = Box::pin(stage_all(cluster, location, options, meter)).await?;
    // The settings and policies come first, because they protect the users and topics that follow.
    settings::configure(cluster, &prepared.additions.first, options.dry_run).await?;
    prepared.warnings.extend(access::restore_policies(cluster, &prepared.policies, options.dry_run).await?);
    prepared.warnings.extend(access::restore(cluster, &prepared.backup.manifest, options.dry_run).await?);
    if !options.dry_run {
        prepared.warnings.extend(settings::restore_groups(cluster, &prepared.additions.groups).await?);
        share_groups::check_settings(cluster, &prepared.backup, &SortedMap::new()).await?;
        for plan in &prepared.plans {
            plan.publish(cluster, prepared.bytes_max).await?;
        }
        settings::configure(cluster, &prepared.additions.last, false).await?;
    }
    // After the topics, so that they cannot slow down the restore itself.
    let is_named = !options.topics.is_empty();
    let quotas = &prepared.backup.manifest.quotas;
    prepared.warnings.extend(crate::quotas::restore(cluster, quotas, is_named, options.dry_run).await?);
    if options.take_over && !options.dry_run {
        tier::step(cluster, wire::tier::Request::FinishTakeOver).await?;
    }
    let records = prepared.records();
    let jumped_topics = offsets::count_jumps(cluster, &prepared.backup, &mut prepared.warnings).await?;
    let Summary { id, topics, compacted, users, .. } = prepared.backup.summary();
    let Prepared { policies, warnings, .. } = prepared;
    Ok(Restored { id, topics, records, compacted, jumped_topics, users, policies: policies.len(), warnings })
}

/// Copies the records, and makes every check. It adds no setting, policy, user or topic.
async fn stage_all<'a>(
    cluster: &Cluster,
    location: &'a Location,
    options: &RestoreOptions,
    meter: &Meter,
) -> Result<Prepared<'a>> {
    let status = tier::status(cluster).await?;
    if options.take_over {
        tier::check_target(&status)?;
    }
    let mut prepared = Box::pin(prepare(cluster, location, options, &status, meter)).await?;
    prepared.check_names(cluster, options).await?;
    prepared.place(cluster).await?;
    if options.take_over && options.dry_run {
        prepared
            .warnings
            .push("a take-over fences the location's owner, whose uploads and backups stop".to_owned());
    } else if options.take_over {
        let warning = tier::fence(cluster, location, options.without_delete).await?;
        // The old owner may have finished further rounds during the checks.
        let (last, _) = Box::pin(choose::backup(location, cluster.client.cluster_id(), options)).await?;
        tier::check_kept(location, &last).await?;
        if last.manifest.time != prepared.backup.manifest.time {
            prepared = Box::pin(prepare(cluster, location, options, &status, meter)).await?;
            prepared.place(cluster).await?;
        }
        prepared.warnings.push(warning);
    }
    meter.begin("restoring", prepared.records());
    for adopted in prepared.plans.iter().flat_map(|plan| &plan.rows).filter(|row| row.pieces.is_empty()) {
        meter.skip(adopted.end().since(adopted.segment.start));
    }
    if !options.dry_run {
        Box::pin(prepared.write(cluster, options, meter)).await?;
        // Hours may have passed.
        check_room(cluster, &prepared.backup).await?;
        let taken = cluster.topics().await?;
        if let Some(plan) = prepared.plans.iter().find(|plan| taken.contains(&plan.name)) {
            return Err(plan.name_taken());
        }
    }
    Ok(prepared)
}

async fn check_room(cluster: &Cluster, backup: &Backup<'_>) -> Result<()> {
    let topics = backup.topics.len() as u64;
    let ranges = backup.topics.values().flat_map(|topic| topic.export.ranges());
    let ranges = ranges.filter(|(_, range)| range.is_leaf()).count() as u64;
    let limits = [Reason::TooManyTopics, Reason::TooManyRanges, Reason::RangeLimit];
    match cluster.call(wire::Request::Backup(wire::backup::Request::CheckRoom { topics, ranges })).await {
        Err(error) if limits.iter().any(|limit| error.is(*limit)) => Err(Error::Target(format!(
            "the cluster has no room for {topics} more topics with {ranges} ranges ({error}); purge its trash, \
             or raise MALACHI_MEMORY_LIMIT"
        ))),
        result => result.map(drop),
    }
}

async fn prepare<'a>(
    cluster: &Cluster,
    location: &'a Location,
    options: &RestoreOptions,
    status: &Status,
    meter: &Meter,
) -> Result<Prepared<'a>> {
    let (mut backup, mut warnings) = choose::backup(location, cluster.client.cluster_id(), options).await?;
    warnings.extend(choose::beyond_common_cut(&mut backup, options).await?);
    let mut rewind = match options.until {
        Some(time) => Some(Box::pin(Rewind::begin(&mut backup, options, time)).await?),
        None => None,
    };
    warnings.extend(select(&mut backup, options)?);
    if let Some(rewind) = &mut rewind {
        warnings.extend(Box::pin(rewind.finish(&mut backup, meter)).await?);
    }
    let began = backup.manifest.time;
    let until = options.until.unwrap_or(WallTime(u64::MAX));
    let ids = |topic: &Topic| TopicIds::new(cluster, began, &topic.export, until);
    // A trashed topic leaves the trash only if the operator has asked for it by name.
    let is_named = !options.topics.is_empty();
    // A topic that a client has created must not keep a take-over from finishing.
    let allows_others = is_named || status.state == TierState::TakingOver;
    let stays_trashed = |topic: &Topic| !is_named && topic.export.topic().1.is_trashed();
    warnings.extend(skip_restored(cluster, &mut backup.topics, allows_others, stays_trashed, ids).await?);
    check_room(cluster, &backup).await?;
    share_groups::check_version(cluster, &backup, is_named).await?;

    let mut inventory = None;
    let mut destination = None;
    if options.take_over {
        tier::check_kept(location, &backup).await?;
        inventory = Some(Inventory::list(location, &backup.manifest).await?);
    } else if !options.into_replicas {
        destination = Destination::open(cluster, status).await?;
    }
    let mode_of = |topic: &Topic| match (&inventory, &rewind) {
        (Some(inventory), _) => Mode::Adopt(inventory),
        (None, Some(rewind)) => Mode::Copy { until: rewind.until(topic) },
        (None, None) => Mode::COPY_ALL,
    };
    let (scans, problems) = verify::scan(location, &backup, &mode_of, meter).await?;
    if !options.allow_gaps && scans.iter().flat_map(|it| &it.damaged).any(|damage| !damage.lost.is_empty()) {
        return Err(Error::Damaged(problems));
    }
    warnings.extend(problems);
    let existing = access::policies(cluster).await?;
    let mut policies = access::decode_policies(&backup.manifest.policies)?;
    let mut additions = settings::plan(cluster, &backup.manifest.settings, is_named, &mut warnings).await?;
    additions.groups = share_groups::group_settings(&backup, is_named);
    share_groups::check_settings(cluster, &backup, &additions.groups).await?;
    let mut plans = Vec::new();
    let mut largest = 0;
    for ((_, topic), scan) in backup.labeled().into_iter().zip(scans) {
        let policy = policy_of(&topic.export).and_then(|name| existing.get(name).or(policies.get(name)));
        let placement = Placement::new(&topic.export, policy, &additions.first);
        let accepted = losses::accepted(cluster, backup.manifest.origin, topic, &scan.damaged).await?;
        let mut plan =
            Plan::new(cluster, topic.export.clone(), is_named, ids(topic), scan.rows, placement).await?;
        plan.commits = rewind.as_ref().and_then(|rewind| rewind.commits(topic));
        plan.accepted = accepted;
        if destination.is_some() {
            plan.drop_replicas(policy);
        }
        warnings.extend(losses::warning(&plan)?);
        largest = plan.export()?.len().max(largest);
        // A smaller batch is limited by the node's memory, and not by its frame size.
        if scan.batch_bytes_max > types::limits::KAFKA_BATCH_BYTES_MAX + REQUEST_OVERHEAD_BYTES {
            largest = scan.batch_bytes_max.max(largest);
        }
        plans.push(plan);
    }
    warnings.extend(plan::factor_warnings(cluster, &plans).await?);
    let bytes_max = request_bytes_max(cluster, largest)?;
    warnings.extend(retention::check(cluster, &mut plans, &mut policies, &additions.first, options).await?);
    Ok(Prepared { backup, plans, policies, additions, destination, bytes_max, warnings })
}

impl Prepared<'_> {
    fn records(&self) -> u64 {
        self.plans.iter().flat_map(|plan| &plan.rows).map(|row| row.end().since(row.segment.start)).sum()
    }

    async fn place(&mut self, cluster: &Cluster) -> Result<()> {
        for plan in &mut self.plans {
            plan.place(cluster).await?;
        }
        Ok(())
    }

    async fn check_names(&self, cluster: &Cluster, options: &RestoreOptions) -> Result<()> {
        if !options.force {
            for plan in &self.plans {
                plan.check_name(cluster).await?;
            }
        }
        Ok(())
    }

    async fn write(&mut self, cluster: &Cluster, options: &RestoreOptions, meter: &Meter) -> Result<()> {
        let source = self.backup.store;
        let bytes_max = self.bytes_max;
        if let Some(destination) = &self.destination {
            destination.copy(cluster, source, &mut self.plans, meter).await?;
        }
        cluster
            .share(Vec::from_iter(self.plans.iter().flat_map(Plan::jobs)), async |cluster, jobs| {
                for job in jobs {
                    job.run(cluster, source, bytes_max, meter).await?;
                }
                Ok(())
            })
            .await?;
        if self.destination.is_some() {
            Destination::check_horizon(cluster, &self.plans).await?;
        }
        // Hours may have passed.
        self.check_names(cluster, options).await?;
        for plan in &self.plans {
            for job in plan.jobs() {
                job.confirm(cluster).await?;
            }
            if self.destination.is_some() {
                tier::confirm(cluster, &plan.rows).await?;
            }
        }
        Ok(())
    }
}

/// Narrows the backup to the chosen topics. Returns warnings about what it lacks.
fn select(backup: &mut Backup<'_>, options: &RestoreOptions) -> Result<Vec<String>> {
    let mut chosen = SortedMap::new();
    let mut warnings = Vec::new();
    for name in &options.topics {
        let missing = || Error::NotFound(format!("backup {} has no topic {name}", backup.manifest.round));
        let mut topic = backup.find(name).ok_or_else(missing)?.clone();
        if let Some(new) = options.new_name.as_ref().filter(|new| new.as_str() != name) {
            warnings.push(format!(
                "ACL entries match topics by name, so those for {name} may not apply to {new}"
            ));
            topic.export.rename(new.clone());
        }
        chosen.insert(topic.export.topic().0, topic);
    }
    if !chosen.is_empty() {
        let manifest = &mut backup.manifest;
        manifest.users.clear();
        manifest.omitted.clear();
        manifest
            .policies
            .retain(|name, _| chosen.values().any(|topic| policy_of(&topic.export) == Some(name)));
        backup.topics = chosen;
    }
    let Summary { gaps, open_gaps, partial, behind, .. } = backup.summary();
    if !partial.is_empty() && !options.allow_gaps {
        return Err(Error::Partial(partial));
    }
    if !open_gaps.is_empty() && !options.allow_gaps {
        return Err(Error::Incomplete(open_gaps));
    }
    warnings.extend(behind);
    warnings.extend(gaps.iter().map(|gap| format!("the backup lacks {gap}")));
    warnings.extend(partial.iter().map(|text| format!("the backup is partial: {text}")));
    let transactional = backup.labeled().into_iter().filter(|(_, topic)| topic.export.has_transactions());
    let transactional = Vec::from_iter(transactional.map(|(name, _)| name));
    if !options.topics.is_empty() && !transactional.is_empty() {
        warnings.push(format!(
            "a Kafka transaction is whole only if all its topics are restored together, also those of its \
             offsets; these topics have transactions: {}",
            join(&transactional)
        ));
    }
    Ok(warnings)
}

/// Removes the topics that an earlier run has published, with a warning each. Fails if others are in the way.
async fn skip_restored(
    cluster: &Cluster,
    topics: &mut SortedMap<TopicId, Topic>,
    allows_others: bool,
    stays_trashed: impl Fn(&Topic) -> bool,
    ids: impl Fn(&Topic) -> TopicIds,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    let mut conflicts = Vec::new();
    let mut by_name = SortedMap::new();
    for (id, topic) in topics.iter().filter(|(_, topic)| !stays_trashed(topic)) {
        by_name.insert(topic.export.topic().1.name.to_string(), *id);
    }
    for name in cluster.topics().await? {
        match by_name.get(&name).and_then(|id| topics.remove(id)) {
            Some(topic)
                if cluster
                    .export(&name)
                    .await?
                    .is_some_and(|found| ids(&topic).contains(found.topic().0)) =>
            {
                warnings.push(format!("topic {name} was restored by an earlier run"));
            }
            None if allows_others => {}
            Some(_) | None => conflicts.push(name),
        }
    }
    if topics.values().any(&stays_trashed) {
        let trash = retry(async || cluster.client.trash(None).await).await?.topics;
        topics.retain(|_, topic| {
            let ids = ids(topic);
            !stays_trashed(topic) || !trash.iter().any(|found| ids.contains(found.id))
        });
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
