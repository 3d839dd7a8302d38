"""Which of Kafka's tests run by default, and why some do not pass."""

from part import SHARE_GROUPS

QUICK = ("ClientQuotasRequestTest", "LeaderElectionCommandTest")

LEFT_OUT = {
    "*ShareGroup*": SHARE_GROUPS,
}

EXCEPTIONS = {}
