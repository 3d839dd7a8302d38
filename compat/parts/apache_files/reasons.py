"""Which of Kafka's tests run by default, and why some do not pass."""

from part import SHARE_GROUPS

QUICK = ("ClientQuotasRequestTest", "LeaderElectionCommandTest")

FETCH_SESSIONS = "Needs fetch sessions (KIP-227), which Malachi does not offer."
BETWEEN_BROKERS = "Sends a version of AddPartitionsToTxn that only Kafka's own nodes use."
ANY_NODE = (
    "Expects `NOT_LEADER_OR_FOLLOWER` at once. Any node of Malachi serves any partition, and sends a client "
    "to the leader only after 10 s."
)
CONSTANT_EPOCH = "Expects a new leader epoch after a failover. Malachi's stays the same."
COMMITTED_EPOCH = (
    "Commits a leader epoch that the partition never had, and expects it back. Malachi returns its own."
)

LEFT_OUT = {
    "*.ProduceRequestTest.testCorruptLz4*": "Reads a metric from the registry in Kafka's process.",
    "*.FetchRequestTest.testEpochValidationWithinFetchSession*": FETCH_SESSIONS,
    "*.FetchRequestTest.testCreateIncrementalFetch*": FETCH_SESSIONS,
    "*.AddPartitionsToTxnRequestServerTest.test*": BETWEEN_BROKERS,
    "*.AddPartitionsToTxnRequestServerTest.*[5]": BETWEEN_BROKERS,
    "*.AddPartitionsToTxnRequestServerTest.*[6]": BETWEEN_BROKERS,
    "*ShareGroup*": SHARE_GROUPS,
}

MAJORITY = "Stops half or more of the nodes. Malachi needs a majority, and has no separate controllers."
OFFSETS_TOPIC = "Needs the topic `__consumer_offsets`. Malachi keeps offsets in its metadata."

EXCEPTIONS = {
    # Authorization.
    # Configs and the admin client.
    # Consumers.
    "*.testCoordinatorFailover[*": OFFSETS_TOPIC,
    "*.PlaintextConsumerTest.testListTopics[*": OFFSETS_TOPIC,
    "*.testAsyncConsumerWithOldGroupCoordinator[2]": (
        "Turns the consumer protocol off with `group.coordinator.rebalance.protocols`, which Malachi lacks."
    ),
    # Groups and metadata.
    # Producers and transactions.
    "*.FetchRequestTest.testFetchRequestToNonReplica*": ANY_NODE,
    "*.ListOffsetsRequestTest.testListOffsetsErrorCodes*": ANY_NODE,
    "*.OffsetsForLeaderEpochRequestTest.testOffsetsForLeaderEpochErrorCodes*": ANY_NODE,
    "*.ProduceRequestTest.testProduceToNonReplica*": ANY_NODE,
    "*RequestTest.testCurrentEpochValidation*": CONSTANT_EPOCH,
    "*.FetchRequestTest.testLastFetchedEpochValidation*": CONSTANT_EPOCH,
    "*.TransactionsTest.testOffsetMetadataInSendOffsetsToTransaction*": COMMITTED_EPOCH,
    "*.FetchRequestTest.testBrokerRespectsPartitionsOrderAndSizeLimits*": (
        "Expects a part of a batch to fill the fetch up to its limit. Malachi sends whole batches only."
    ),
    "*.ProducerFailureHandlingTest.testCannotSendToInternalTopic*": OFFSETS_TOPIC,
    # Quotas and SCRAM.
    # Streams.
    # Topics and placement.
}
