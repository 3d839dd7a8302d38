//! What Kafka's Metadata and administration requests read from a node. Their changes are native requests.

use std::sync::Arc;

use bytes::Bytes;
use types::acl::{Filter, Operations, Rule};
use types::collections::{SortedMap, SortedSet};
use types::settings::{Settings, Source, Sourced};
use types::{Codec, GroupName, NodeId, RangeSeq, SegmentId, TopicId, TopicName, WallTime};
use wire::Reason;
use wire::request::{ConfigScope, SettingChanges};
use wire::response::RulePage;

use super::assignments::{Assigned, Change, Obstacle};
use super::automatic::{Automatic, Copies};
use super::{Access, Listener, Metadata, Needs};
use crate::api::event::VolumeSpace;
use crate::api::session::{Operation, Resource, Role};

/// Unless noted, each has the [`Reply`] of the same name.
#[derive(Clone, Debug)]
pub enum Request {
    Cluster(Listener),
    /// Asks the leader of the cluster Raft group about its members.
    Quorum,
    /// How long the session has to wait for its quota on creating and deleting partitions.
    MutationDelay,
    /// Answered with [`Reply::Missing`] if a read barrier confirms that.
    Topic(TopicName),
    /// Loads no topic. Lists those of an unavailable vnode as this node last knew them.
    AllTopics,
    /// Their names, and those of the topics that the session may not see. So the reply is not for the client.
    UnfilteredTopics,
    /// Those of these partitions for which Metadata would name another broker. Never waits, and loads no topic.
    LedElsewhere(Listener, Vec<(TopicName, Vec<u32>)>),
    /// The [`Cluster::read_replica`] of these partitions, for a consumer that is about to fetch them. A node in `rack`
    /// then tries to read their topics within it. Never waits, and loads no topic.
    ReadReplicas {
        listener: Listener,
        rack: String,
        topics: Vec<(TopicName, Vec<u32>)>,
    },
    /// Ids that this node does not know cost a query of every vnode, so a user's requests may have to queue.
    TopicNames {
        ids: Vec<TopicId>,
        /// The connection has batches for these topics, which a producer's later ones must not overtake.
        has_batches: bool,
    },
    /// Deletes the topic only if its name still has this id. Answered like the native request.
    DeleteTopic(TopicName, TopicId),
    /// The values in effect. With `to_change`, needs the permission to change them.
    Settings {
        topic: TopicName,
        to_change: bool,
    },
    /// Answered like the native `Configure`, or with [`Reason::Unavailable`] unless `expected` is still in effect.
    ConfigureIf {
        topic: TopicName,
        changes: SettingChanges,
        expected: Settings,
    },
    /// Why the topic's policy, or its other settings, refuse these changes.
    Violation(TopicName, SettingChanges),
    /// The [`Reply::Settings`] of a new topic.
    DefaultSettings,
    /// The [`Reply::Settings`] of this node.
    BrokerSettings,
    /// The [`Reply::Settings`] of a group, which need not exist.
    GroupSettings(GroupName),
    /// The groups that have settings of their own.
    ConfiguredGroups,
    /// Why the cluster or a group cannot have these values, as a [`Reply::Violation`].
    Conflict(ConfigScope, SettingChanges),
    /// Only checks the permission for [`Request::Place`], and is answered like that.
    MayPlace,
    /// The topics that may have a reassignment. Fails unless every vnode answers. With `to_change`, also those with a
    /// partition that its preferred leader may not lead, and it needs the permission for [`Request::Place`].
    Unsettled {
        to_change: bool,
    },
    /// Like [`Request::Topic`], but never stale, and with the permissions of [`Request::Unsettled`].
    Placement {
        topic: TopicName,
        to_change: bool,
    },
    /// Reassigns partitions or elects their leaders. Answered with [`Reply::Obstacles`].
    Place(TopicName, SortedMap<u32, Change>),
    /// One page of the local replicas.
    LogDir {
        after: Option<SegmentId>,
    },
    /// One page. With `to_delete`, needs the permission for that instead.
    Rules {
        filter: Box<Filter>,
        after: Option<Box<Rule>>,
        to_delete: bool,
    },
    /// Does nothing but need this permission. `Create` on the cluster counts for every topic.
    Authorize(Operation, OwnedResource),
    /// What the session may do, by this node's metadata.
    Operations(OwnedResource),
}

/// A [`Resource`] with its own copy of the name.
#[derive(Clone, Debug)]
pub struct OwnedResource {
    unnamed: Resource<'static>,
    name: Bytes,
}

impl OwnedResource {
    #[must_use]
    pub fn new(resource: Resource<'_>) -> Self {
        Self { unnamed: resource.named(b""), name: Bytes::copy_from_slice(resource.name()) }
    }

    #[must_use]
    pub fn get(&self) -> Resource<'_> {
        self.unnamed.named(&self.name)
    }
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Quorum => {
                Needs { access: Access::On(Operation::Describe, Resource::Cluster), ..Needs::default() }
            }
            Self::MayPlace => Needs { access: placement_access(true), ..Needs::default() },
            Self::Unsettled { to_change } => {
                Needs { access: placement_access(*to_change), ..Needs::default() }
            }
            Self::Placement { topic, to_change } => Needs {
                leader: true,
                fresh: Metadata::Topic,
                ..Needs::topic(topic, placement_access(*to_change))
            },
            Self::Place(topic, _) => {
                Needs { leader: true, fresh: Metadata::Topic, ..Needs::topic(topic, placement_access(true)) }
            }
            // Clients change a topic at one node, and read it back at another.
            Self::Settings { topic, to_change: false } => Needs {
                reported: Metadata::Topic,
                ..Needs::topic(topic, Access::Topic(Operation::DescribeConfigs))
            },
            Self::ConfigureIf { topic, .. } => Needs {
                leader: true,
                fresh: Metadata::ClusterAndTopic,
                ..Needs::topic(topic, Access::Topic(Operation::AlterConfigs))
            },
            Self::Violation(topic, _) => Needs::topic(topic, Access::Topic(Operation::AlterConfigs)),
            Self::Topic(topic) => {
                Needs { reported: Metadata::Topic, ..Needs::topic(topic, Access::Topic(Operation::Describe)) }
            }
            Self::DeleteTopic(topic, _) => {
                Needs { leader: true, fresh: Metadata::Topic, ..Needs::topic(topic, Access::DeleteTopic) }
            }
            Self::Settings { topic, to_change: true } => Needs {
                leader: true,
                fresh: Metadata::Topic,
                ..Needs::topic(topic, Access::Topic(Operation::AlterConfigs))
            },
            Self::Rules { to_delete, .. } => {
                let operation = if *to_delete { Operation::Alter } else { Operation::Describe };
                Needs {
                    access: Access::OnOrRole(operation, Resource::Cluster, Role::Admin),
                    // A removal must not miss a rule.
                    fresh: Metadata::Cluster,
                    ..Needs::default()
                }
            }
            Self::Authorize(operation, resource) => match (*operation, resource.get()) {
                (Operation::Create, Resource::Topic(name)) => {
                    Needs { access: Access::CreateTopic(name), ..Needs::default() }
                }
                (operation, resource) => Needs::on(operation, resource),
            },
            Self::MutationDelay => Needs::default(),
            Self::LogDir { .. } => Needs::on(Operation::Describe, Resource::Cluster),
            Self::Cluster(_) => Needs::default(),
            Self::DefaultSettings | Self::UnfilteredTopics => {
                Needs { reported: Metadata::Cluster, ..Needs::default() }
            }
            Self::BrokerSettings => Needs::on(Operation::DescribeConfigs, Resource::Cluster),
            Self::ConfiguredGroups => Needs {
                reported: Metadata::Cluster,
                ..Needs::on(Operation::DescribeConfigs, Resource::Cluster)
            },
            Self::GroupSettings(group) => {
                Needs::on(Operation::DescribeConfigs, Resource::Group(group.as_bytes()))
            }
            Self::Conflict(ConfigScope::Group(Some(group)), _) => {
                Needs::on(Operation::AlterConfigs, Resource::Group(group))
            }
            Self::Conflict(..) => Needs::on(Operation::AlterConfigs, Resource::Cluster),
            // The replies leave out the topics that the session may not see.
            Self::AllTopics | Self::TopicNames { .. } => {
                Needs { reported: Metadata::Cluster, ..Needs::default() }
            }
            Self::LedElsewhere(..) | Self::ReadReplicas { .. } | Self::Operations(_) => Needs::default(),
        }
    }
}

fn placement_access(to_change: bool) -> Access<'static> {
    if to_change {
        Access::OnOrRole(Operation::Alter, Resource::Cluster, Role::Operator)
    } else {
        Access::On(Operation::Describe, Resource::Cluster)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Cluster(Cluster),
    /// `None` if no leader has answered.
    Quorum(Option<Quorum>),
    MutationDelay(std::time::Duration),
    Topic(VisibleTopic),
    LedElsewhere(SortedMap<TopicName, SortedSet<u32>>),
    ReadReplicas(SortedMap<(TopicName, u32), ReadReplica>),
    /// The topic does not exist, or is being deleted.
    Missing {
        /// Whether the node's settings allow creating it automatically. The creation checks the session's grants.
        may_create: bool,
    },
    /// Sorted by name.
    AllTopics(Vec<VisibleTopic>),
    UnfilteredTopics(Vec<TopicName>),
    /// In request order. Errors other than `NoSuchTopic` and `PermissionDenied` are transient.
    TopicNames(Vec<Result<Bytes, Reason>>),
    Settings(Vec<Setting>),
    ConfiguredGroups(Vec<GroupName>),
    /// `None` if it does not refuse them any more.
    Violation(Option<String>),
    Unsettled(SortedSet<Bytes>),
    Placement(Topic),
    /// The changes of all other partitions were made.
    Obstacles(SortedMap<u32, Obstacle>),
    LogDir(LogDir),
    Rules(RulePage),
    Authorize,
    Operations(Operations),
}

/// A node as the clients of one listener reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

/// The cluster Raft group as its leader sees it, with broker ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    pub leader: i32,
    pub term: u64,
    pub commit: u64,
    pub members: Vec<QuorumMember>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumMember {
    pub id: i32,
    pub is_voter: bool,
    pub match_index: u64,
    /// The time of the query if the member responds. The leader keeps no earlier times.
    pub heard_at: Option<WallTime>,
    /// The same if it also keeps up.
    pub caught_up_at: Option<WallTime>,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The broker id of that node.
    pub local: i32,
    /// The nodes that it reaches and that have a Kafka address, by id.
    pub brokers: SortedMap<i32, Broker>,
    /// The other nodes with a Kafka address that a client may still have cached as a coordinator. In a minority,
    /// all of them.
    pub recently_down: Vec<Broker>,
    /// All nodes with a Kafka address that are not among `brokers`.
    pub down: Vec<Broker>,
    /// Whether that node reaches at most half of the members, itself included.
    pub is_in_minority: bool,
    pub nodes: SortedMap<NodeId, Member>,
    /// The partition count of a new topic.
    pub partitions: u32,
    /// The replication factor of a new topic, capped by the number of nodes.
    pub replication_factor: usize,
    /// The bit field of what the session may do on the cluster. Empty unless it may describe it.
    pub allowed: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: i32,
    pub is_up: bool,
    pub is_draining: bool,
    /// How long it has been giving away what it leads, because its disk is slow or it is stopping.
    pub slow_for: Option<std::time::Duration>,
    /// Whether it is active, and neither suspected, slow nor recovering.
    pub can_lead: bool,
    /// Whether it has just gone down while only elections return leaders. Its partitions then have no leader until
    /// their vnodes have stored one. A guess would not hold if the node came back first.
    pub awaits_stand_ins: bool,
    /// Whether it is up, and the vnodes have recorded what its present process found missing on its disk.
    pub is_audited: bool,
}

/// A topic, with the bit field of the operations that the session may perform on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleTopic {
    pub topic: Arc<Topic>,
    pub allowed: i32,
}

/// What a vnode knows of a topic's partitions. It stays valid while nodes go down and come back.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Topic {
    pub name: TopicName,
    pub id: TopicId,
    pub replication_factor: u8,
    pub is_fixed: bool,
    pub leader_epoch: u32,
    /// Indexed by number.
    pub partitions: Vec<Partition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Partition {
    /// The newest range.
    pub range: RangeSeq,
    /// The broker ids of its newest segment, primary first. That may be a sealed one, so that the leader does
    /// not change back and forth between two segments.
    pub replicas: Vec<u32>,
    /// Whether that segment must be sealed before other brokers can continue the partition.
    pub is_active: bool,
    /// The manual assignment. A partition has at most one of the two.
    pub assignment: Option<Box<Assigned>>,
    pub automatic: Option<Box<Automatic>>,
    pub copies: Copies,
}

/// The broker ids of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// `None` while the partition waits for replicas that are all down.
    pub leader: Option<i32>,
    /// The preferred leader first.
    pub all: Vec<i32>,
    pub in_sync: Vec<i32>,
    pub offline: Vec<i32>,
}

/// The replica in a consumer's rack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadReplica {
    Local,
    /// A broker id.
    Other(i32),
    /// This node is in the rack, but has no in-sync replica. It leaves the choice to the broker `leader`.
    AskLeader {
        leader: i32,
    },
}

impl Cluster {
    /// Whether a node has this broker id. It may be down.
    #[must_use]
    pub fn has_broker(&self, id: i32) -> bool {
        self.nodes.values().any(|node| node.id == id)
    }

    /// The leader is the primary, if clients can reach it. Otherwise it is the broker that is likeliest to open
    /// the next segment. Nodes that reach the same nodes agree.
    #[must_use]
    pub fn replicas(&self, topic: &Topic, partition: &Partition) -> Replicas {
        self.automatic_replicas(topic, partition)
            .or_else(|| self.assigned_replicas(partition))
            .unwrap_or_else(|| self.guessed_replicas(topic, partition))
    }

    /// An in-sync replica in `rack`. A node in that rack names only itself or the leader.
    ///
    /// The offset plays no part, because Java uses only a broker that Metadata lists for the partition.
    #[must_use]
    pub fn read_replica(&self, replicas: &Replicas, rack: &str) -> Option<ReadReplica> {
        let local = self.brokers.get(&self.local)?;
        let is_in_rack = |broker: &Broker| broker.rack.as_deref() == Some(rack);
        if is_in_rack(local) {
            if replicas.in_sync.contains(&local.id) {
                return Some(ReadReplica::Local);
            }
            return replicas.leader.map(|leader| ReadReplica::AskLeader { leader });
        }
        // Behind one shared address, a client could not choose the replica.
        let has_own_address = |broker: &Broker| broker.host != local.host || broker.port != local.port;
        let mut in_sync = replicas.in_sync.iter().filter_map(|id| self.brokers.get(id));
        let chosen = in_sync.find(|broker| is_in_rack(broker) && has_own_address(broker))?;
        Some(ReadReplica::Other(chosen.id))
    }
}

/// A setting of the table, or a read-only fact under Kafka's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub name: &'static str,
    pub value: String,
    /// [`Source::Topic`] exactly if it was set on the topic, even where a policy overrides it.
    pub source: Source,
    /// The values of the broker and the cluster, the strongest first. Empty for a named topic.
    pub inherited: Vec<Sourced<String>>,
}

impl Setting {
    /// One that cannot be changed while the node runs.
    #[must_use]
    pub fn fact(name: &'static str, value: impl ToString) -> Self {
        Self { name, value: value.to_string(), source: Source::Environment, inherited: Vec::new() }
    }
}

/// A node's log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDir {
    pub path: String,
    pub space: Option<VolumeSpace>,
    /// The topic, partition and bytes of each replica. A range counts toward the first partition that it covers.
    pub replicas: Vec<(TopicName, u32, u64)>,
    /// Where the next page continues, if there is one.
    pub next: Option<SegmentId>,
}
