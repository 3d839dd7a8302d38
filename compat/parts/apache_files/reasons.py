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

EXCEPTIONS = {}
