//! API keys: the numbers that identify client operations. 17 to 30 are unassigned.

/// A client operation. Numbers are never changed or reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum ApiKey {
    /// Password authentication; first frame only.
    Auth = 0,
    /// Creates a topic.
    CreateTopic = 1,
    /// Appends records.
    Produce = 2,
    /// Reads records.
    Fetch = 3,
    /// Commits a consumer group's positions.
    Commit = 4,
    /// Turns the connection into a push stream.
    Subscribe = 5,
    /// Commits and returns credit on a push stream.
    StreamAck = 6,
    /// Removes a member from its consumer group.
    LeaveGroup = 7,
    /// Creates a user.
    CreateUser = 8,
    /// Removes a user.
    DeleteUser = 9,
    /// Sets a user's password.
    ChangePassword = 10,
    /// Lists users and their permissions.
    ListUsers = 11,
    /// Authentication by client certificate; first frame only.
    MtlsAuth = 12,
    /// Authentication by token; first frame only.
    TokenAuth = 13,
    /// Grants a user an ACL entry on a topic pattern.
    GrantAcl = 14,
    /// Revokes an ACL entry.
    RevokeAcl = 15,
    /// Lists a user's ACL entries.
    ListAcls = 16,
    /// Exchanges versions, feature bits and broker limits.
    Hello = 31,
    /// Sets a user's role.
    SetRole = 32,
    /// Lists users, their roles and their permissions.
    ListUsersV2 = 33,
    /// Creates or replaces a storage policy.
    DefinePolicy = 34,
    /// Removes a storage policy.
    DeletePolicy = 35,
    /// Binds a topic to a storage policy, or unbinds it.
    BindTopicPolicy = 36,
    /// Returns a topic's effective settings and the source of each.
    GetPolicy = 37,
    /// Lists storage policies.
    ListPolicies = 38,
    /// Lists topics.
    ListTopics = 40,
    /// Describes a topic and its ranges.
    DescribeTopic = 41,
    /// Makes a topic permanently read-only.
    SealTopic = 42,
    /// Removes a topic.
    DeleteTopic = 43,
    /// Splits a range into two halves.
    SplitRange = 44,
    /// Merges two buddy ranges (the two halves of one aligned block) into one.
    MergeRanges = 45,
    /// Appends records that carry their checksum.
    ProduceBatch = 46,
    /// Reads records with their checksums.
    FetchBatches = 47,
    /// Returns the cursor for a timestamp.
    SeekTime = 48,
    /// Lists a topic's consumer groups.
    ListGroups = 49,
    /// Describes a consumer group.
    DescribeGroup = 50,
    /// Clears a user's login lockouts.
    UnlockUser = 51,
    /// Lists one page of users with their roles and permissions.
    ListUsersPage = 52,
    /// Returns the cluster's status and its nodes.
    ClusterStatus = 53,
    /// Drains, undrains or removes a node.
    ChangeNode = 54,
    /// Lists the vnodes of the ring.
    DescribeRing = 55,
    /// Changes the number of vnodes.
    Reshard = 56,
    /// Lists a topic's segments and their replicas.
    ListSegments = 57,
    /// Diagnoses a range, node or consumer group.
    Explain = 58,
    /// Allocates an idempotent producer id and returns the broker's time.
    NewProducer = 59,
    /// Appends records, deduplicating retries by producer sequence.
    ProduceIdempotent = 60,
    /// Resets a consumer group's committed positions.
    ResetGroup = 61,
    /// Deletes a consumer group and its committed positions.
    DeleteGroup = 62,
    /// Authentication by the session token of an earlier password login; first frame only.
    ResumeSession = 63,
    /// Moves the Raft replicas of vnodes to their preferred nodes.
    Rebalance = 64,
    /// Lists the cluster's feature flags.
    ListFlags = 65,
    /// Enables a feature flag permanently.
    EnableFlag = 66,
    /// Returns the primary broker for each part of a topic's keyspace.
    Routes = 67,
    /// Returns a consumer group's lag.
    GroupLag = 68,
    /// Reads batches as stored, without decompressing them.
    FetchCompressed = 69,
    /// Opens a multiplexed push stream.
    OpenStream = 70,
    /// Commits and returns credit on a multiplexed stream.
    AckStream = 71,
    /// Closes a multiplexed stream.
    CloseStream = 72,
    /// An idempotent produce that is appended only if a given earlier request is stored.
    ProduceAfter = 73,
    /// Replaces a user's global permissions.
    SetPermissions = 74,
    /// Sets the password of the session's user, who proves the current one.
    ChangeOwnPassword = 75,
    /// Creates a user from an Argon2 hash in PHC format.
    ImportUser = 76,
    /// Lists one page of users with their creation and modification times.
    DescribeUsers = 77,
    /// Returns each node's release, and how far the cluster can be rolled back.
    UpgradeStatus = 78,
    /// Raises the machine version permanently.
    FinalizeUpgrade = 79,
    /// Performs one step of a backup or a restore.
    Backup = 85,
    /// Creates a consumer group at a position.
    CreateGroup = 90,
    /// Returns the lineage and the offsets of a topic's ranges.
    DescribeLayout = 95,
    /// Reads only the ranges that cover one span of keys.
    FetchSpan = 96,
}

impl ApiKey {
    /// All operations, sorted by number.
    pub const ALL: [Self; 69] = [
        Self::Auth,
        Self::CreateTopic,
        Self::Produce,
        Self::Fetch,
        Self::Commit,
        Self::Subscribe,
        Self::StreamAck,
        Self::LeaveGroup,
        Self::CreateUser,
        Self::DeleteUser,
        Self::ChangePassword,
        Self::ListUsers,
        Self::MtlsAuth,
        Self::TokenAuth,
        Self::GrantAcl,
        Self::RevokeAcl,
        Self::ListAcls,
        Self::Hello,
        Self::SetRole,
        Self::ListUsersV2,
        Self::DefinePolicy,
        Self::DeletePolicy,
        Self::BindTopicPolicy,
        Self::GetPolicy,
        Self::ListPolicies,
        Self::ListTopics,
        Self::DescribeTopic,
        Self::SealTopic,
        Self::DeleteTopic,
        Self::SplitRange,
        Self::MergeRanges,
        Self::ProduceBatch,
        Self::FetchBatches,
        Self::SeekTime,
        Self::ListGroups,
        Self::DescribeGroup,
        Self::UnlockUser,
        Self::ListUsersPage,
        Self::ClusterStatus,
        Self::ChangeNode,
        Self::DescribeRing,
        Self::Reshard,
        Self::ListSegments,
        Self::Explain,
        Self::NewProducer,
        Self::ProduceIdempotent,
        Self::ResetGroup,
        Self::DeleteGroup,
        Self::ResumeSession,
        Self::Rebalance,
        Self::ListFlags,
        Self::EnableFlag,
        Self::Routes,
        Self::GroupLag,
        Self::FetchCompressed,
        Self::OpenStream,
        Self::AckStream,
        Self::CloseStream,
        Self::ProduceAfter,
        Self::SetPermissions,
        Self::ChangeOwnPassword,
        Self::ImportUser,
        Self::DescribeUsers,
        Self::UpgradeStatus,
        Self::FinalizeUpgrade,
        Self::Backup,
        Self::CreateGroup,
        Self::DescribeLayout,
        Self::FetchSpan,
    ];

    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// The operation with that number, if this build knows one.
    #[must_use]
    pub fn from_number(number: u16) -> Option<Self> {
        // `ALL` is sorted by number, which a test checks.
        Self::ALL.binary_search_by_key(&number, |key| key.number()).ok().map(|index| Self::ALL[index])
    }

    /// The operation's name in documents, logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::CreateTopic => "create_topic",
            Self::Produce => "produce",
            Self::Fetch => "fetch",
            Self::Commit => "commit",
            Self::Subscribe => "subscribe",
            Self::StreamAck => "stream_ack",
            Self::LeaveGroup => "leave_group",
            Self::CreateUser => "create_user",
            Self::DeleteUser => "delete_user",
            Self::ChangePassword => "change_password",
            Self::ListUsers => "list_users",
            Self::MtlsAuth => "mtls_auth",
            Self::TokenAuth => "token_auth",
            Self::GrantAcl => "grant_acl",
            Self::RevokeAcl => "revoke_acl",
            Self::ListAcls => "list_acls",
            Self::Hello => "hello",
            Self::SetRole => "set_role",
            Self::ListUsersV2 => "list_users_v2",
            Self::DefinePolicy => "define_policy",
            Self::DeletePolicy => "delete_policy",
            Self::BindTopicPolicy => "bind_topic_policy",
            Self::GetPolicy => "get_policy",
            Self::ListPolicies => "list_policies",
            Self::ListTopics => "list_topics",
            Self::DescribeTopic => "describe_topic",
            Self::SealTopic => "seal_topic",
            Self::DeleteTopic => "delete_topic",
            Self::SplitRange => "split_range",
            Self::MergeRanges => "merge_ranges",
            Self::ProduceBatch => "produce_batch",
            Self::FetchBatches => "fetch_batches",
            Self::SeekTime => "seek_time",
            Self::ListGroups => "list_groups",
            Self::DescribeGroup => "describe_group",
            Self::UnlockUser => "unlock_user",
            Self::ListUsersPage => "list_users_page",
            Self::ClusterStatus => "cluster_status",
            Self::ChangeNode => "change_node",
            Self::DescribeRing => "describe_ring",
            Self::Reshard => "reshard",
            Self::ListSegments => "list_segments",
            Self::Explain => "explain",
            Self::NewProducer => "new_producer",
            Self::ProduceIdempotent => "produce_idempotent",
            Self::ProduceAfter => "produce_after",
            Self::ResetGroup => "reset_group",
            Self::CreateGroup => "create_group",
            Self::DeleteGroup => "delete_group",
            Self::ResumeSession => "resume_session",
            Self::Rebalance => "rebalance",
            Self::ListFlags => "list_flags",
            Self::EnableFlag => "enable_flag",
            Self::Routes => "routes",
            Self::GroupLag => "group_lag",
            Self::FetchCompressed => "fetch_compressed",
            Self::DescribeLayout => "describe_layout",
            Self::FetchSpan => "fetch_span",
            Self::OpenStream => "open_stream",
            Self::AckStream => "ack_stream",
            Self::CloseStream => "close_stream",
            Self::SetPermissions => "set_permissions",
            Self::ChangeOwnPassword => "change_own_password",
            Self::ImportUser => "import_user",
            Self::DescribeUsers => "describe_users",
            Self::Backup => "backup",
            Self::UpgradeStatus => "upgrade_status",
            Self::FinalizeUpgrade => "finalize_upgrade",
        }
    }

    /// Whether this is an authentication operation. A connection's first frame must be one, and later frames
    /// must not.
    #[must_use]
    pub fn is_authentication(self) -> bool {
        matches!(self, Self::Auth | Self::MtlsAuth | Self::TokenAuth | Self::ResumeSession)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_key_numbers_round_trip_and_are_stable() {
        assert!(ApiKey::ALL.is_sorted_by(|a, b| a.number() < b.number()));
        for number in 0..=u16::MAX {
            let key = ApiKey::ALL.into_iter().find(|key| key.number() == number);
            assert_eq!(ApiKey::from_number(number), key);
        }
        let actual: Vec<u16> = ApiKey::ALL.iter().map(|key| key.number()).collect();
        let expected = (0..=16).chain(31..=38).chain(40..=79).chain([85, 90]).chain(95..=96);
        assert_eq!(actual, expected.collect::<Vec<_>>());
    }
}
