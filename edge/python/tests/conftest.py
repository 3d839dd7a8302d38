import asyncio
import inspect
import uuid

import pytest

from brokers import Broker


def pytest_pyfunc_call(pyfuncitem):
    """Runs each async test in its own event loop."""
    if inspect.iscoroutinefunction(test := pyfuncitem.obj):
        asyncio.run(test(*(pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters)))
        return True


@pytest.fixture(scope="session")
def broker(tmp_path_factory):
    with Broker(tmp_path_factory.mktemp("shared")) as broker:
        broker.start().connect().close()
        yield broker


@pytest.fixture
def own_broker(tmp_path):
    """A broker that the test may pause or kill, with the topic `t`."""
    with Broker(tmp_path) as broker:
        with broker.start().connect() as client:
            client.admin.create_topic("t")
        yield broker


@pytest.fixture
def client(broker):
    with broker.connect() as client:
        yield client


@pytest.fixture
def topic(client):
    name = uuid.uuid4().hex
    client.admin.create_topic(name)
    return name
