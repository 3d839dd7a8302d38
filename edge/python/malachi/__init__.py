"""The client for Malachi, a durable, replicated log broker. `malachi.aio` has the same API for asyncio.

>>> with malachi.connect("localhost:4040") as client:
...     with client.producer("orders") as producer:
...         producer.send("paid", key="alice")
...     with client.consumer("orders", group="billing") as consumer:
...         for record in consumer:
...             print(record.key, record.value)
"""

from . import _native, aio, results
from ._blocking import Admin, Client, Consumer, Delivery, Producer, Subscription, connect
from ._client import Tls
from ._consumer import Event, Record
from .errors import (
    AlreadyExistsError,
    AssignmentLostError,
    AuthenticationError,
    BufferFullError,
    ClosedError,
    MalachiError,
    MemberFencedError,
    NetworkError,
    NotFoundError,
    PermissionDeniedError,
    RecordsLostError,
    RecordTooLargeError,
    TimedOutError,
    TlsError,
    UnavailableError,
)

__version__ = _native.VERSION
__all__ = [
    "Admin",
    "AlreadyExistsError",
    "AssignmentLostError",
    "AuthenticationError",
    "BufferFullError",
    "Client",
    "ClosedError",
    "Consumer",
    "Delivery",
    "Event",
    "MalachiError",
    "MemberFencedError",
    "NetworkError",
    "NotFoundError",
    "PermissionDeniedError",
    "Producer",
    "Record",
    "RecordTooLargeError",
    "RecordsLostError",
    "Subscription",
    "TimedOutError",
    "Tls",
    "TlsError",
    "UnavailableError",
    "aio",
    "connect",
    "results",
]
