//! Tags: plain data that says which owner waits for a result, and what it resumes.

pub(crate) mod admin;
pub(crate) mod auth;
pub(crate) mod control;
pub(crate) mod groups;
pub(crate) mod kafka_groups;
pub(crate) mod maintenance;
pub(crate) mod metadata;
pub(crate) mod read;
pub(crate) mod replica;
pub(crate) mod share_groups;
pub(crate) mod transactions;
pub(crate) mod write;

use types::{RangeId, VnodeId};

/// Declares enums with one variant per owner, and converts each owner's tag into its variant.
macro_rules! by_owner {
    ($($(#[$meta:meta])* enum $name:ident { $($(#[$doc:meta])* $owner:ident$(($tag:ty))?,)* })*) => {$(
        $(#[$meta])*
        pub(crate) enum $name {
            $($(#[$doc])* $owner$(($tag))?,)*
        }
        $($(impl From<$tag> for $name {
            fn from(tag: $tag) -> Self {
                Self::$owner(tag)
            }
        })?)*
    )*};
}

by_owner! {
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    enum Timer {
        Metadata(metadata::MetadataTimer),
        Replica(replica::ReplicaTimer),
        Auth,
        SeedUsers,
        Write(write::WriteTimer),
        Read(read::ReadTimer),
        KafkaFetch(read::FetchTimer),
        Health,
        Groups(groups::GroupsTimer),
        KafkaGroups(kafka_groups::KafkaGroupsTimer),
        Share(share_groups::ShareTimer),
        Transactions(transactions::TransactionsTimer),
        Maintenance(maintenance::MaintenanceTimer),
        Control,
        Recovery(control::RecoveryTimer),
        /// Releases the requests that waited for a topic to load, or for the barrier before a refusal.
        Gate,
    /// Checks the Kafka batches that wait for a mark or a coordinator.
    KafkaProduce,
        Switch(write::SwitchTimer),
        /// The next step of the pass over the ranges with transactions.
        Ledgers,
        EvictTopics,
        RestrictVnode,
        Job(JobTag),
        Admin(admin::AdminTimer),
        /// The next step of the count of segments that break their placement rules.
        Violations,
        /// The next check of a planned stop.
        Stop,
    }

    #[derive(Debug)]
    enum Rpc {
        Metadata(metadata::MetadataRpc),
        Replica(replica::ReplicaRpc),
        Write(write::WriteRpc),
        Newcomer(write::NewcomerRpc),
        Switch(write::SwitchRpc),
        Read(read::ReadRpc),
        Groups(groups::GroupsRpc),
        Close(maintenance::CloseRpc),
        Copy(maintenance::CopyRpc),
        Recovery,
        Job(JobTag),
    }

    /// A call to the leader of a Raft group.
    #[derive(Debug)]
    enum Call {
        Metadata(metadata::MetadataCall),
        Confirm(write::ConfirmCall),
        HeldBatch(write::HeldBatchCall),
        Overdue(write::OverdueCall),
        Groups(groups::GroupsCall),
        KafkaGroups(kafka_groups::KafkaGroupsCall),
        Transactions(transactions::TransactionsCall),
        Job(JobCall),
        Admin(admin::AdminCall),
    }

    /// A request to a local or remote replica.
    #[derive(Clone, Copy, Debug)]
    enum Io {
        Replica(replica::ReplicaIo),
        Write(write::WriteIo),
        Read(read::ReadIo),
        Groups(groups::GroupsIo),
        Maintenance(maintenance::MaintenanceIo),
        Recovery(types::SegmentId),
        Job(JobTag),
        Admin(admin::AdminIo),
    }

    /// A request to a location.
    #[derive(Clone, Copy, Debug)]
    enum Object {
        Read(u64),
        Job(JobTag),
    }

    /// A proposal to a vnode.
    #[derive(Debug)]
    enum Proposal {
        /// The proposer watches the state instead of waiting for the result.
        Ignore,
        Write(write::WriteProposal),
        Mark(write::MarkProposal),
        ProducerSnapshot(write::SnapshotProposal),
        Ledger(write::LedgerProposal),
        Lookup(read::LookupProposal),
        Groups(groups::GroupsProposal),
        OffsetsExpiry(groups::ExpiryProposal),
        KafkaGroups(kafka_groups::KafkaGroupsProposal),
        Transactions(transactions::TransactionsProposal),
        Maintenance(maintenance::MaintenanceProposal),
        Control(control::ControlProposal),
        Job(JobTag),
        Admin(admin::AdminProposal),
    }

    /// A proposal to the cluster Raft group.
    #[derive(Debug)]
    enum ClusterProposal {
        Ignore,
        Auth(auth::AuthProposal),
        Control(control::ControlClusterProposal),
        Job(JobTag),
        Admin(admin::AdminClusterProposal),
    }
}

/// Identifies a result that a job waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobTag(pub(crate) u64);

#[derive(Debug)]
pub(crate) struct JobCall {
    pub(crate) tag: JobTag,
    /// How long the call looks for the leader.
    pub(crate) search: std::time::Duration,
    pub(crate) timeout: std::time::Duration,
}

/// Identifies a call to a leader. Later calls have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallNumber(pub(crate) u64);

/// The purpose of a read barrier. Each has at most one barrier in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Barrier {
    /// Sealed segments are about to expire.
    Retention,
    /// Local replicas are about to be compared with the metadata.
    OrphanGc,
    Job(JobTag),
    /// This job is about to answer a census, or another question for which a client waits.
    Census(JobTag),
    /// Stale metadata could answer deferred fetches wrongly. The next three are alike.
    DeferredFetch(Scope),
    DeferredGroupFetch(Scope),
    DeferredGroups(Scope),
    DeferredAdmin(Scope),
    /// Requests are about to be denied.
    Access(Scope),
    KafkaGroupAccess(Scope),
    /// Commits need to know that this node still coordinates their groups.
    KafkaCommit(Scope),
    /// The coordinator of transactions is about to reply, or to take a topic for deleted.
    Transactions(Scope),
    /// Before a Kafka batch is refused as out of sequence.
    KafkaSequence(Scope),
    /// Before a transaction is aborted as lost.
    LostTransaction(Scope),
    /// Requests name an unknown topic or range.
    Name(Scope),
    /// Logins are about to read their users.
    Login(Scope),
    /// Lists and descriptions are about to be answered, even if the barrier fails.
    Report(Scope),
    /// None of the listed replicas appears to have the requested records.
    ReplicaLookup,
    /// The same, for this range's producer state recovery.
    ProducerState(RangeId),
    /// The same, for the chunk of Kafka producer state with this ticket.
    KafkaProducers(RangeId, u64),
    /// The download with this number has not found its object.
    Download(u64),
    /// A reply is about to report the end of a topic of this vnode.
    TopicEnd(VnodeId),
    /// The switch barriers of a range of this vnode are about to be ranked by its leader.
    Switch(VnodeId),
    /// The vnode may have lost its quorum.
    Quorum(VnodeId),
    /// Confirms the users and grants of open sessions, which expire otherwise.
    Permissions,
}

/// The Raft groups whose metadata a deferred request depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    pub(crate) vnode: Option<VnodeId>,
    pub(crate) cluster: bool,
    pub(crate) all_vnodes: bool,
    /// Limits `all_vnodes` to those whose local state is complete.
    pub(crate) skips_partial: bool,
    /// An earlier barrier has missed a moving topic. This one starts after a pause, which no other request shares.
    pub(crate) is_repeated: bool,
}
