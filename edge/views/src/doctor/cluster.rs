//! The checks that no single node can make: quorums, the policies of all topics, and differing settings.

use std::collections::BTreeMap;

use types::settings::CLEANUP_POLICY;
use wire::response::{ClusterStatus, NodeState};

use super::nodes::Examined;
use super::{Session, queries};
use crate::checkup::Status::{Fail, Unknown, Warn};
use crate::checkup::{Check, Finding};
use crate::cluster::{Cluster, Node};
use crate::lossy;
use crate::policy::{EffectiveNumber, PolicySource, TopicPolicy};
use crate::tier::TierStatus;

/// The smallest number of replicas of which a majority survives one failure.
const REPLICAS_MIN: u64 = 3;
const TOPICS_NAMED_MAX: usize = 5;
/// Where schema registries keep their state.
const SCHEMAS_TOPIC: &str = "_schemas";

/// Each topic's name and effective policy.
pub(super) type Topics = Result<Vec<(String, TopicPolicy)>, queries::Error>;

pub(super) async fn check(
    session: &mut impl Session,
    status: &ClusterStatus,
    nodes: &[Examined],
) -> Vec<Finding> {
    let topics = topics(session, status).await;
    let mut findings =
        [raft_groups(session, status).await, upgrade(session).await, replication(status, &topics)].concat();
    let registered = status.nodes.iter().filter(|node| node.incarnation > 0).map(Node::from);
    let addresses = registered.map(|node| (node.name, node.kafka.map(|it| it.addresses).unwrap_or_default()));
    findings.extend(super::kafka::check(&addresses.collect::<Vec<_>>()));
    findings.extend(super::lockouts::check(session, status).await);
    findings.extend(vnodes(status));
    findings.extend(super::zones::check(session, status, &topics).await);
    let tier_status = queries::tier_status(session).await;
    let has_location = tier_status.as_ref().is_ok_and(|status| status.location.is_some());
    findings.extend(tier(tier_status, &topics));
    findings.extend(schemas(session, &topics).await);
    // The other nodes already have an unknown result for these checks.
    let reported: Vec<&Examined> = nodes.iter().filter(|node| !node.shared_settings.is_empty()).collect();
    if !reported.is_empty() {
        findings.extend([retention(&reported, &topics, has_location), settings(&reported)].concat());
    }
    findings
}

/// Only warns without a location, because backups may be made in another way.
fn tier(status: Result<TierStatus, queries::Error>, topics: &Topics) -> Vec<Finding> {
    let status = match status {
        Ok(status) => status,
        Err(error) => {
            return Check::single("tier", Unknown, format!("cannot read the status: {error}"), "retry");
        }
    };
    let Some(location) = status.location else {
        let fix =
            "run `malachi tier enable LOCATION`; if you schedule `malachi backup create`, use `--skip tier`";
        return Check::single("tier", Warn, "the cluster makes no backups by itself", fix);
    };
    let mut check = Check::new("tier");
    status
        .problems
        .into_iter()
        // Those topics are named below.
        .filter(|it| it.fix != crate::tier::TURN_TIER_ON || topics.is_err())
        .for_each(|it| check.add(if it.critical { Fail } else { Warn }, it.detail, it.fix));
    if let Some(names) = matching(topics, |it| it.settings.tier.value != Some(true)) {
        check.add(Warn, format!("not backed up: {names}"), "set `--tier on` on the topic or its policy");
    }
    check.or_pass(format!("the last backup in {location} is recent and complete"))
}

/// Has no finding without the topic. A registry that has lost a schema can give its id to another.
async fn schemas(session: &mut impl Session, topics: &Topics) -> Vec<Finding> {
    let Some((_, policy)) = topics.iter().flatten().find(|(name, _)| name == SCHEMAS_TOPIC) else {
        return Vec::new();
    };
    let settings = match queries::topic_setup(session, SCHEMAS_TOPIC).await {
        Ok(setup) => setup.settings,
        Err(error) => {
            return Check::single("schemas", Unknown, format!("cannot describe _schemas: {error}"), "retry");
        }
    };
    let mut check = Check::new("schemas");
    // Only such a cleanup policy exempts the topic from its own limits and from the cluster's, present and future.
    if !settings.iter().any(|(name, value)| name == CLEANUP_POLICY && !value.contains("delete")) {
        let fix = "run `malachi topic alter _schemas --config cleanup.policy=compact`";
        check.add(Fail, "retention applies to _schemas, so its registry can lose schemas", fix);
    } else if !keeps_everything(policy, false) {
        check.add(Fail, "the policy of _schemas expires its records", "run `malachi policy unbind _schemas`");
    }
    check.or_pass("nothing expires the records of _schemas")
}

async fn topics(session: &mut impl Session, status: &ClusterStatus) -> Topics {
    if status.leaderless > 0 {
        return Err(queries::Error::Leaderless);
    }
    let mut topics = Vec::new();
    for name in queries::topic_names(session).await? {
        if let Some(policy) = queries::topic_policy(session, &name).await? {
            topics.push((name, policy));
        }
    }
    Ok(topics)
}

/// Starts a check of all topics, which is unknown if they could not be read.
pub(super) fn topic_check(name: &'static str, topics: &Topics) -> Check {
    let mut check = Check::new(name);
    if let Err(error) = topics {
        check.add(
            Unknown,
            format!("cannot read the policies of all topics: {error}"),
            "see `malachi cluster status`",
        );
    }
    check
}

/// Names the first topics that match, if any does.
pub(super) fn matching(topics: &Topics, matches: impl Fn(&TopicPolicy) -> bool) -> Option<String> {
    name_first(topics.iter().flatten().filter(|(_, policy)| matches(policy)).map(|(name, _)| name.as_str()))
}

/// Lists the first names and counts the others. `None` if there are none.
pub(super) fn name_first<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let named = names.by_ref().take(TOPICS_NAMED_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => (!named.is_empty()).then_some(named),
        more => Some(format!("{named} and {more} more")),
    }
}

async fn raft_groups(session: &mut impl Session, status: &ClusterStatus) -> Vec<Finding> {
    let mut check = Check::new("cluster");
    let fix = "see `malachi cluster status` and `malachi cluster ring`";
    if status.leaderless > 0 {
        check.add(Fail, format!("{} Raft group(s) have no leader", status.leaderless), fix);
    }
    match Cluster::gather(session, status, None).await {
        Ok(cluster) => {
            // The zones have a check of their own.
            let warnings =
                cluster.warnings.into_iter().filter(|text| !text.starts_with(crate::zones::LOSS_PREFIX));
            for text in cluster.degraded.into_iter().chain(warnings) {
                check.add(Warn, text, fix);
            }
        }
        Err(error) => check.add(Unknown, format!("cannot read the Raft groups: {error}"), fix),
    }
    check.or_pass("every Raft group has a leader and is in sync")
}

/// Has no finding unless an upgrade is unfinished.
async fn upgrade(session: &mut impl Session) -> Vec<Finding> {
    let (status, detail) = match queries::upgrade_status(session).await {
        Err(error) => (Unknown, format!("cannot read the upgrade status: {error}")),
        Ok(upgrade) if upgrade.machine_version < upgrade.target_version => {
            (Warn, format!("the upgrade to machine version {} is not finalized", upgrade.target_version))
        }
        Ok(upgrade) => match upgrade.flags.last() {
            Some(flag) => (Warn, format!("the upgrade still needs the flag {}", lossy(&flag.name))),
            None => return Vec::new(),
        },
    };
    Check::single("cluster", status, detail, "see `malachi upgrade status`")
}

pub(super) fn active_nodes(status: &ClusterStatus) -> u64 {
    status.nodes.iter().filter(|node| node.state == NodeState::Active).count() as u64
}

/// The ring grows no further by itself, and Kafka's groups could use no more coordinators.
const AUTOMATIC_VNODES_MAX: u64 = 64;

/// A cluster has outgrown its vnodes once half of its nodes can lead none.
fn vnodes(status: &ClusterStatus) -> Vec<Finding> {
    let mut check = Check::new("vnodes");
    let active = active_nodes(status);
    let count = u64::from(status.vnodes);
    if active >= 2 * count && count < AUTOMATIC_VNODES_MAX {
        let detail =
            format!("only {count} of {active} nodes can coordinate groups, transactions and compaction");
        let fix = format!(
            "the number grows by itself unless it is fixed or balancing is off; run `malachi cluster reshard --auto`, or \
             `malachi cluster reshard --to {active}`"
        );
        check.add(Warn, detail, fix);
    }
    check.or_pass(format!("{count} vnode(s) for {active} active node(s)"))
}

fn replication(status: &ClusterStatus, topics: &Topics) -> Vec<Finding> {
    let mut check = topic_check("replication", topics);
    let active = active_nodes(status);
    if active < REPLICAS_MIN {
        let detail = format!("with {active} active node(s), one failure stops the cluster");
        check.add(Fail, detail, "run at least 3 nodes; see `malachi cluster add`");
    }
    let factor = |policy: &TopicPolicy| policy.settings.replication_factor.value.unwrap_or(0);
    let fix = "run `malachi topic alter TOPIC --replicas 3`, or raise their policy or the default";
    if let Some(names) = matching(topics, |policy| factor(policy) == 1) {
        check.add(
            Fail,
            format!("topics with one replica, which is unavailable while its node is down: {names}"),
            fix,
        );
    }
    if let Some(names) = matching(topics, |policy| (2..REPLICAS_MIN).contains(&factor(policy))) {
        check.add(Fail, format!("topics with fewer than {REPLICAS_MIN} replicas: {names}"), fix);
    }
    let is_unmet =
        |policy: &TopicPolicy| !policy.warnings.is_empty() || factor(policy) > active.max(REPLICAS_MIN);
    if let Some(names) = matching(topics, is_unmet) {
        check.add(
            Warn,
            format!("topics whose policy cannot be met: {names}"),
            "see `malachi policy get TOPIC`",
        );
    }
    check.or_pass(format!("{active} active nodes, and no topic has a factor below {REPLICAS_MIN}"))
}

fn retention(nodes: &[&Examined], topics: &Topics, has_location: bool) -> Vec<Finding> {
    let mut check = topic_check("retention", topics);
    let is_shared =
        |name: &str| nodes.iter().all(|node| node.shared_settings.get(name).is_some_and(Option::is_some));
    let is_set = |limit: &str| is_shared(&format!("MALACHI_RETENTION_MAX_{limit}"));
    // A topic's report shows neither of these.
    let has_size_default = is_set("NODE_BYTES") || is_shared(types::settings::RETENTION_BYTES);
    let fix =
        "set retention.ms or retention.node.bytes with `malachi config set`, or bind a policy with a limit";
    let is_unlimited = |policy: &TopicPolicy| keeps_everything(policy, has_size_default);
    // Uploaded segments leave a volume that fills up, whatever their local retention.
    let is_tiered = |policy: &TopicPolicy| has_location && policy.settings.tier.value == Some(true);
    let fills_disks = |policy: &TopicPolicy| is_unlimited(policy) && !is_tiered(policy);
    // A policy that turns the age limit off is a decision, and not an oversight.
    let is_chosen = |policy: &TopicPolicy| {
        matches!(policy.settings.max_age_ms.from, PolicySource::Policy | PolicySource::Topic)
    };
    if let Some(names) = matching(topics, |policy| fills_disks(policy) && !is_chosen(policy)) {
        check.add(Fail, format!("topics that grow until the disk is full: {names}"), fix);
    } else if !has_size_default && !["AGE_MS", "BYTES", "TOPIC_BYTES"].into_iter().any(is_set) {
        check.add(Warn, "a new topic has no limit", fix);
    }
    if let Some(names) = matching(topics, |policy| fills_disks(policy) && is_chosen(policy)) {
        let fix =
            "plan disk space for their growth, or set a limit; a compacted topic grows only with its keys";
        check.add(Warn, format!("topics whose policy limits neither age nor size: {names}"), fix);
    }
    if let Some(names) = matching(topics, |policy| is_unlimited(policy) && is_tiered(policy)) {
        let fix = "plan for the growth of the location, or set retention.ms";
        check.add(Warn, format!("topics that keep every record in tiered storage: {names}"), fix);
    }
    check.or_pass("existing and new topics have an age or size limit")
}

fn keeps_everything(policy: &TopicPolicy, has_size_default: bool) -> bool {
    let limits = &policy.settings;
    let is_off = |limit: &EffectiveNumber| limit.value.is_none();
    let sizes = [&limits.max_bytes, &limits.max_topic_bytes];
    let expires = !is_off(&limits.max_age_ms) || !is_off(&limits.unread_max_age_ms);
    let inherits_size =
        has_size_default && sizes.iter().all(|size| matches!(size.from, PolicySource::Default));
    !expires && !inherits_size && sizes.into_iter().all(is_off)
}

fn settings(nodes: &[&Examined]) -> Vec<Finding> {
    let mut by_name: BTreeMap<&str, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    for node in nodes {
        for (name, value) in &node.shared_settings {
            let values = by_name.entry(name).or_default();
            values.entry(value.as_deref().unwrap_or("unset")).or_default().push(&node.name);
        }
    }
    let mut check = Check::new("settings");
    for (name, values) in by_name.iter().filter(|(_, values)| values.len() > 1) {
        let values: Vec<_> =
            values.iter().map(|(value, nodes)| format!("{value} on {}", nodes.join(", "))).collect();
        check.add(Fail, format!("{name} is {}", values.join("; ")), "use the same value on every node");
    }
    check.or_pass(format!("{} node(s) use the same cluster-wide settings", nodes.len()))
}
