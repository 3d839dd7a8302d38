"""Which of Kafka's tests run by default, and why some do not pass."""

SHARE_GROUPS = "Uses the preview of share groups in Kafka 4.0, whose requests Kafka 4.4 refuses too."

# About ten minutes, with something of every subject, and no test that is known to wait for a timeout.
QUICK = (
    "AclCommandTest",
    "DescribeAuthorizedOperationsTest",
    "api.AuthorizerIntegrationTest#testAuthorizationWith*",
    "api.AuthorizerIntegrationTest#*Transaction*",
    "ClientQuotasRequestTest",
    "ControllerMutationQuotaTest",
    "*UserScramCredentials*",
    "ConfigCommandIntegrationTest",
    "PlaintextAdminIntegrationTest#test*AlterConfigs",
    "PlaintextConsumerCommitTest",
    "PlaintextConsumerFetchTest",
    "ConsumerBounceTest#testConsumptionWithBrokerFailures",
    "ConsumerProtocolMigrationTest",
    "JoinGroupRequestTest",
    "SyncGroupRequestTest",
    "*OffsetCommitRequestTest",
    "DeleteConsumerGroupsTest",
    "EdgeCaseRequestTest",
    "LogAppendTimeTest",
    "ProducerFailureHandlingTest",
    "TransactionsTest#testBasicTransactions",
    "TransactionsTest#testFencing*",
    "AddPartitionsTest",
    "CreateTopicsRequestTest",
    "LeaderElectionCommandTest",
    "ReassignPartitionsCommandTest#testReassignment",
    "ReassignPartitionsCommandTest#testCancellationWithBootstrapServer",
    "GlobalKTableEOSIntegrationTest",
    "InternalTopicIntegrationTest",
    "KStreamAggregationIntegrationTest",
)

STORAGE_PLUGIN = "Loads a plugin for remote storage into Kafka's process."
BETWEEN_BROKERS = "Sends a version of AddPartitionsToTxn that only Kafka's own nodes use."
ALL_KEYS = "Expects all requests to be listed, with those for delegation tokens and between Kafka's nodes."
ANY_NODE = (
    "Expects `NOT_LEADER_OR_FOLLOWER` at once. Any node of Malachi serves any partition, and sends a client "
    "to the leader only after 10 s."
)
FEATURE_LEVEL = "Lowers the feature `transaction.version`. Malachi always offers version 2, so Java uses it."
CONSTANT_EPOCH = "Expects a new leader epoch after a failover. Malachi's stays the same."
COMMITTED_EPOCH = (
    "Commits a leader epoch that the partition never had, and expects it back. Malachi returns its own, "
    "because a consumer that resumed with a higher one would lose its position and ignore new leaders."
)
TELEMETRY = "Needs client telemetry (KIP-714), which Malachi does not offer."
LOG_MANAGER = "Checks its result in the log manager of Kafka's process."
METRIC = "Reads a metric from the registry in Kafka's process."
CONTROLLER_PROCESS = "Calls the controller in Kafka's process."
LOG_FILES = "Edits Kafka's log files."

# They run, and the page gives the pass rate with and without them. What a test does decides, not its result.
ABOUT_KRAFT = {
    "Asserts a level of `metadata.version` or `kraft.version`, the formats of KRaft's own log.": (
        "*.ApiVersionsResponseIntegrationTest.*",
        "*.FeatureCommandTest.*",
        "*.MetadataVersionIntegrationTest.*",
        "*.testDescribeKRaftVersion[*",
        "*.testUpdateMetadataVersion[*",
    ),
    "Starts from a KRaft log in an older format.": (
        "*.ConfigCommandIntegrationTest.testUnsupportedVersionException[*",
        "*.KRaftClusterTest.testCreatePartitions[*",
        "*.testMetadataVersionTooLow[*",
        "*.testSingleControllerSingleBrokerCluster[*",
        "*.testUniqueProducerIds[*",
    ),
    "Examines the quorum of KRaft's controller processes.": (
        "*.DescribeQuorumRequestTest.*",
        "*.MetadataQuorumCommandTest.*",
        "*.testDescribeQuorumRequestToBrokers[*",
    ),
}

# The target of 95% was set without these features.
ABOUT_SESSIONS_AND_FOLLOWERS = (
    "*.FetchFromFollowerIntegrationTest.*",
    "*.FetchRequestTest.testCreateIncrementalFetch*",
    "*.FetchRequestTest.testEpochValidationWithinFetchSession*",
)

# The other published classes that start a broker.
CLASSES_LEFT_OUT = {
    "Need Kerberos.": """
        GssapiAuthenticationTest MultipleListenersWithAdditionalJaasContextTest
        MultipleListenersWithDefaultJaasContextTest SaslGssapiSslEndToEndAuthorizationTest
        SaslMultiMechanismConsumerTest SaslPlaintextConsumerTest SaslSslAdminIntegrationTest
        SaslSslConsumerTest UserQuotaTest""",
    "Need delegation tokens or telemetry.": "DelegationToken* ClientTelemetryTest",
    "Test the preview of share groups in Kafka 4.0, whose requests Kafka 4.4 refuses too.": "Share*",
    "Load a plugin into Kafka's process.": """
        AdminClientWithPoliciesIntegrationTest CreateTopicsRequestWithPolicyTest CustomQuotaCallbackTest
        DynamicBrokerReconfigurationTest EndToEndClusterIdTest GroupAuthorizerIntegrationTest
        GroupEndToEndAuthorizationTest KafkaMetricReporterExceptionHandlingTest KafkaMetricsReporterTest
        ListOffsetsRequestWithRemoteStoreTest RemoteTopicCrudTest RequestQuotaTest
        SaslPlainSslEndToEndAuthorizationTest SslAdminIntegrationTest SslEndToEndAuthorizationTest""",
    "Needs Kafka's plugin for development that accepts unsigned tokens.": """
        SaslOAuthBearerSslEndToEndAuthorizationTest""",
    "Use objects, metrics or files of Kafka's process.": """
        AlterReplicaLogDirsRequestTest AuthorizerTest BrokerMetadataPublisherTest BrokerMetricNamesTest
        DescribeLogDirsRequestTest DynamicConnectionQuotaTest DynamicNumNetworkThreadsTest
        LeaderEpochIntegrationTest LogDirFailureTest LogManagerIntegrationTest LogRecoveryTest
        ConsumerWithLegacyMessageFormatIntegrationTest MetricsDuringTopicCreationDeletionTest MetricsTest
        MinIsrConfigTest RaftClusterSnapshotTest ReplicaFetchTest ReplicationQuotasTest ServerShutdownTest""",
    "Are about Kafka's separate controllers.": """
        AllocateProducerIdsRequestTest BootstrapControllersIntegrationTest BrokerRegistrationRequestTest
        ReconfigurableQuorumIntegrationTest""",
    "Kafka has disabled them.": "ConsumerRebootstrapTest ProducerRebootstrapTest",
    "Need helpers that are not published. The same tests of Streams 3.9.2 run instead.": """
        tools.ResetIntegrationTest tools.ResetIntegrationWithSslTest""",
}

LEFT_OUT = {
    "*.GroupCoordinatorIntegrationTest.test*Compacting*": "Calls the log cleaner in Kafka's process.",
    "*.GroupCoordinatorIntegrationTest.test*CompressionCodec[*": LOG_MANAGER,
    "*.UncleanLeaderElectionTest.test*Enable*": METRIC,
    "*.UncleanLeaderElectionTest.test*Disable*": METRIC,
    "*.testElrMemberShouldBeKickOutWhenUncleanShutdown[*": LOG_FILES,
    "*.testLastKnownLeaderShouldBeElectedIfEmptyElr[*": LOG_FILES,
    "*.SaslApiVersionsRequestTest.*BeforeSaslHandshakeRequest[*": ALL_KEYS,
    "*.SaslApiVersionsRequestTest.*WithUnsupportedVersion[*": ALL_KEYS,
    "*.testAuthorizationWithTopicExisting[*": "Sends WriteTxnMarkers, a request between Kafka's own nodes.",
    "*.GetOffsetShellTest.testGetOffsetsByEarliestLocalSpec*": STORAGE_PLUGIN,
    "*.GetOffsetShellTest.testGetOffsetsByLatestTieredSpec*": STORAGE_PLUGIN,
    "*.ConfigCommandIntegrationTest.*ClientMetrics*": TELEMETRY,
    "*.testListClientMetricsResources[*": TELEMETRY,
    "*.PlaintextAdminIntegrationTest.testListGroups[*": SHARE_GROUPS,
    "*.PlaintextAdminIntegrationTest.testAbortTransaction[*": (
        "Sends WriteTxnMarkers, a request between Kafka's own nodes."
    ),
    "*.PlaintextAdminIntegrationTest.testAlterReplicaLogDirs[*": LOG_MANAGER,
    "*.testDynamicTopicConfigChange[*": LOG_MANAGER,
    "*.testApiVersionsRequest[*": ALL_KEYS,
    "*.testApiVersionsRequestIncludesUnreleasedApis[*": ALL_KEYS,
    "*.testApiVersionsRequestValidationV0[*": ALL_KEYS,
    "*.testBrokerApiVersionsCommandOutput[*": ALL_KEYS,
    "*.GroupsCommandTest.testGroupCommand[*": SHARE_GROUPS,
    "*.testDescribeQuorumStatusSuccessful[*": "Connects to one of Kafka's controllers.",
    "*.testDeleteRecordsAfterCorruptRecords[*": LOG_FILES,
    "*.testCreateTopicsReturnsConfigs[*": CONTROLLER_PROCESS,
    "*.testAuthorizerFailureFoundInControllerStartup[*": CONTROLLER_PROCESS,
    "*.testCreateClusterAndRestartControllerNode[*": CONTROLLER_PROCESS,
    "*.testRegisteredControllerEndpoints[*": CONTROLLER_PROCESS,
    "*.testStartupWithNonDefaultKControllerDynamicConfiguration[*": CONTROLLER_PROCESS,
    "*.testTimedOutHeartbeats[*": CONTROLLER_PROCESS,
    "*.testOldBootstrapMetadataFile[*": "Writes a file for Kafka's controller.",
    "*.testSnapshotCount[*": "Counts the files of Kafka's controller.",
    "*.KRaftClusterTest.testUnregisterBroker[*": "Reads the fenced brokers from a broker's memory.",
    "*.testUpdateBrokerConfigNotAffectedByInvalidConfig[*": "Reads a config from the broker's memory.",
    "*.ProduceRequestTest.testCorruptLz4*": METRIC,
    "*.AddPartitionsToTxnRequestServerTest.test*": BETWEEN_BROKERS,
    "*.AddPartitionsToTxnRequestServerTest.*[5]": BETWEEN_BROKERS,
    "*.AddPartitionsToTxnRequestServerTest.*[6]": BETWEEN_BROKERS,
    "*.testDynamicShareGroupConfigChange[*": "Reads the group coordinator in Kafka's process.",
    "*ShareGroup*": SHARE_GROUPS,
}

MAJORITY = "Stops half or more of the nodes. Malachi needs a majority, and has no separate controllers."
OFFSETS_TOPIC = "Needs the topic `__consumer_offsets`. Malachi keeps offsets in its metadata."
KRAFT_FEATURES = "Expects the levels of `metadata.version` or `kraft.version`, which are Kafka's own formats."
TRANSACTIONS_TOPIC = "Needs the topic `__transaction_state`, which Malachi does not have."
KEYSTORES = "Sets a listener's Java keystore. Malachi refuses that, and has its own TLS settings."
REGEX_AT_ONCE = "Expects no partitions in the first answer to a regex subscription. Malachi assigns at once."
CONTROLLERS = "Expects separate controllers as the quorum's voters. In Malachi, the brokers vote."
HASH_ORDER = "Expects a list in the order of Kafka's hash table. Malachi sorts it."
LOGGERS = "Names the loggers of Kafka's Java classes. Malachi's only logger is `root`."
NO_UNCLEAN_ELECTION = (
    "Expects a partition to need an unclean election. In Malachi, the replica that returns lacks no "
    "acknowledged record, and already leads."
)

EXCEPTIONS = {
    # Authorization.
    "*.testPatternSubscriptionMatchingInternalTopic*": OFFSETS_TOPIC,
    "*.testOffsetFetchMultipleGroupsAuthorization[*": COMMITTED_EPOCH,
    "*.testConsumerGroupHeartbeaWithRegex[*": REGEX_AT_ONCE,
    "*.testConsumerGroupHeartbeaWithRegexWithDifferentMemberAcls[*": REGEX_AT_ONCE,
    # Configs and the admin client.
    "*.testDynamicBrokerConfigUpdateUsingKraft[*": KEYSTORES,
    "*.testUpdatePerBrokerConfigWithListenerName*": KEYSTORES,
    "*.testUpdateClusterWideConfigInKRaft*": (
        "Sets the retention of one broker. All replicas of a segment expire together, so that is refused."
    ),
    "*.testUpdateInvalidBrokerConfigs[*": "Expects a broker to store an unknown config. Malachi refuses it.",
    "*.testDescribeAndAlterConfigs[*": "Expects a broker to list all of Kafka's nearly 300 configs.",
    "*ForLog4jLogLevels[*": LOGGERS,
    "*ForLog4jLogLevelsCanResetLoggerToCurrentRoot[*": LOGGERS,
    "*.PlaintextAdminIntegrationTest.testAclOperations[*": (
        "Expects `SECURITY_DISABLED`. Malachi's authorizer cannot be turned off."
    ),
    "*.PlaintextAdminIntegrationTest.testDescribeTransactions[*": TRANSACTIONS_TOPIC,
    "*.PlaintextAdminIntegrationTest.testListTransactions[*": "Expects the first producer id to be 0.",
    "*.testListTopicsWithOptionListInternal[*": OFFSETS_TOPIC,
    "*.testLongTopicNames[*": (
        "Expects a name of 249 characters to be too long for a move between log directories. A node has one."
    ),
    "*.testElectUncleanLeadersAndNoop[*": NO_UNCLEAN_ELECTION,
    "*.testElectUncleanLeadersForAllPartitions[*": NO_UNCLEAN_ELECTION,
    "*.testElectUncleanLeadersForManyPartitions[*": NO_UNCLEAN_ELECTION,
    "*.testElectUncleanLeadersForOnePartition[*": NO_UNCLEAN_ELECTION,
    "*.testElectUncleanLeadersWhenNoLiveBrokers[*": MAJORITY,
    "*.testSetLog4jConfigurations[*": LOGGERS,
    "*.KRaftClusterTest.testIncrementalAlterConfigs[*": (
        "Expects the live `min.insync.replicas` that Kafka sets for eligible leader replicas (KIP-966)."
    ),
    # Features.
    "*.ApiVersionsResponseIntegrationTest.*": KRAFT_FEATURES,
    "*.FeatureCommandTest.*": KRAFT_FEATURES,
    "*.MetadataVersionIntegrationTest.*": KRAFT_FEATURES,
    "*.testDescribeKRaftVersion[*": KRAFT_FEATURES,
    "*.testUpdateMetadataVersion[*": KRAFT_FEATURES,
    "*.EligibleLeaderReplicasIntegrationTest.*": (
        "Needs eligible leader replicas (KIP-966). Malachi has no such list."
    ),
    # Consumers.
    "*.AdminClientRebootstrapTest.*": MAJORITY,
    "*.ConsoleConsumerTest.testTransactionLog*": TRANSACTIONS_TOPIC,
    "*.ConsoleConsumerTest.testGroupMetadata*": OFFSETS_TOPIC,
    "*.ConsoleConsumerTest.testOffsets*": OFFSETS_TOPIC,
    "*.testRecreatingConsumerOffsetsTopic[*": OFFSETS_TOPIC,
    "*.testCoordinatorFailover[*": OFFSETS_TOPIC,
    "*.PlaintextConsumerTest.testListTopics[*": OFFSETS_TOPIC,
    "*.PlaintextConsumerCommitTest.testCommitMetadata[*": COMMITTED_EPOCH,
    # Groups and metadata.
    "*.testConsumerGroupDescribeWithNewGroupCoordinator[*": HASH_ORDER,
    "*.testListGroupsWithNewConsumerGroupProtocolAndNewGroupCoordinator[*": HASH_ORDER,
    "*.testApiVersionsRequestWithUnsupportedVersion[*": (
        "Expects 4 as the newest version of ApiVersions. Malachi also has version 5, of Kafka 4.4."
    ),
    "*.testDescribeQuorum[*": CONTROLLERS,
    "*.testDescribeQuorumRequestToBrokers[*": CONTROLLERS,
    "*.testOffsetCommit*AndOldGroupCoordinator[*": (
        "Expects an error code of Kafka's old group coordinator. Malachi gives that of the new one."
    ),
    "*.testDescribeQuorumReplicationSuccessful[*": CONTROLLERS,
    "*.ClusterToolTest.testUnregister[*": (
        "Unregisters a broker. Removing a node is final in Malachi, so only its own tools do that."
    ),
    "*.testAutoCreateTopicWithInvalidReplicationFactor[*": MAJORITY,
    "*.OffsetFetchRequestTest.testGroupErrors[*": (
        "Expects no coordinator until `__consumer_offsets` is created. Malachi always has one."
    ),
    # Producers and transactions.
    "*.testTransactionAfterProducerIdExpires[1]": FEATURE_LEVEL,
    "*.testTransactionAfterProducerIdExpires[2]": FEATURE_LEVEL,
    "*.GetOffsetShellTest.testTopicPartitionsArg[*": OFFSETS_TOPIC,
    "*.GetOffsetShellTest.testTopicPartitionsArgWithInternalIncluded*": OFFSETS_TOPIC,
    "*.testSendToPartitionWithFollowerShutdown*": MAJORITY,
    "*.FetchRequestTest.testFetchRequestToNonReplica*": ANY_NODE,
    "*.ListOffsetsRequestTest.testListOffsetsErrorCodes*": ANY_NODE,
    "*.OffsetsForLeaderEpochRequestTest.testOffsetsForLeaderEpochErrorCodes*": ANY_NODE,
    "*.ProduceRequestTest.testProduceToNonReplica*": ANY_NODE,
    "*RequestTest.testCurrentEpochValidation*": CONSTANT_EPOCH,
    "*.FetchRequestTest.testEpochValidationWithinFetchSession*": CONSTANT_EPOCH,
    "*.FetchRequestTest.testLastFetchedEpochValidation*": CONSTANT_EPOCH,
    "*.TransactionsTest.testOffsetMetadataInSendOffsetsToTransaction*": COMMITTED_EPOCH,
    "*.FetchRequestTest.testBrokerRespectsPartitionsOrderAndSizeLimits*": (
        "Expects a part of a batch to fill the fetch up to its limit. Malachi sends whole batches only."
    ),
    "*.ProducerFailureHandlingTest.testCannotSendToInternalTopic*": OFFSETS_TOPIC,
    # Quotas and SCRAM.
    "*.testMetadataVersionTooLow*": "Expects a `metadata.version` that is too old for SCRAM.",
    # Streams.
    "*.PurgeRepartitionTopicIntegrationTest.*": "Sets `segment.bytes` to 2,000. Malachi's minimum is 1 MiB.",
    # Topics and placement.
    "*.TopicCommandTest.testDescribeUnavailablePartitions[*": (
        "Expects a partition without records or an assignment to go offline with its broker. Malachi gives "
        "it to another."
    ),
    "*.ReassignPartitionsCommandTest.test*LogDirReassignment*": "Needs two log directories. A node has one.",
}
