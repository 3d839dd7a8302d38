"""Which of Kafka's tests run by default, and why some do not pass."""

from part import SHARE_GROUPS

QUICK = ("ClientQuotasRequestTest", "LeaderElectionCommandTest")

FETCH_SESSIONS = "Needs fetch sessions (KIP-227), which Malachi does not offer."
BETWEEN_BROKERS = "Sends a version of AddPartitionsToTxn that only Kafka's own nodes use."

LEFT_OUT = {
    "*.FetchRequestTest.testEpochValidationWithinFetchSession*": FETCH_SESSIONS,
    "*.FetchRequestTest.testCreateIncrementalFetch*": FETCH_SESSIONS,
    "*.AddPartitionsToTxnRequestServerTest.test*": BETWEEN_BROKERS,
    "*.AddPartitionsToTxnRequestServerTest.*[5]": BETWEEN_BROKERS,
    "*.AddPartitionsToTxnRequestServerTest.*[6]": BETWEEN_BROKERS,
    "*ShareGroup*": SHARE_GROUPS,
}

MAJORITY = "Stops half or more of the nodes. Malachi needs a majority, and has no separate controllers."
OFFSETS_TOPIC = "Needs the topic `__consumer_offsets`. Malachi keeps offsets in its metadata."
LEADER_EPOCH = "Expects a leader epoch. Malachi reports none, because it never takes back a readable record."

EXCEPTIONS = {
    # Authorization.
    # Configs and the admin client.
    # Consumers.
    "*.testCoordinatorFailover[*": OFFSETS_TOPIC,
    # Groups and metadata.
    # Producers and transactions.
    # Quotas and SCRAM.
    # Streams.
    # Topics and placement.
}
