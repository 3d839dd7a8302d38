"""Gives kafka-python's tests the running broker. Their own way, `KAFKA_URI`, skips the tests of SASL."""

import os
import sys
from unittest.mock import Mock

from kafka import KafkaAdminClient
from kafka.cluster import ClusterMetadata


def pytest_sessionstart():
    from test.integration.fixtures import KafkaFixture

    class Running(KafkaFixture):
        broker_user = os.environ["SASL_USER"]
        broker_password = os.environ["SASL_PASSWORD"]

        def __init__(self, _broker_id, **settings):
            address = os.environ["SASL_BOOTSTRAP" if "sasl_mechanism" in settings else "BOOTSTRAP"]
            host, port = address.rsplit(":", 1)
            super().__init__(host, int(port), broker_id=1, external=True, **settings)

        def get_topic_names(self):
            with KafkaAdminClient(**self._enrich_client_params({})) as admin:
                return admin.list_topics()

    KafkaFixture.instance = Running


async def refresh_again_for_new_topics(self, node_id, refresh=ClusterMetadata._do_refresh_metadata):
    """If a consumer subscribes during a Metadata request, the client takes the answer for complete. It then
    does not ask for its topic for five minutes. A busy machine causes that while a consumer starts."""
    asked = set(self._topics)
    await refresh(self, node_id)
    if self._topics - asked:
        self.request_update()


ClusterMetadata._do_refresh_metadata = refresh_again_for_new_topics
# The source package lacks the module that starts brokers.
sys.modules["test.service"] = Mock()
