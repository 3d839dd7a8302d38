"""Connecting and logging in, and the client that creates producers and consumers."""

import inspect
import os
import re
import threading
import weakref
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

from . import _native, _producer
from ._admin import Admin
from ._arguments import Data, Position, deadline_after, duration, integer, position
from ._closing import Closing, Opening, log
from ._consumer import Consumer, Event, Record, Subscription
from ._producer import Producer
from ._waiting import Wait, complete, in_loop, in_thread, run
from .errors import ClosedError

type File = str | os.PathLike[str]


@dataclass(frozen=True, kw_only=True)
class Tls:
    """TLS settings. All files are PEM, and are read again for every new connection.

    Attributes:
        ca_file: The CA certificates to trust instead of the system's.
        cert_file: The client's certificate chain. Without a password or token, it is also the login.
        key_file: The private key of `cert_file`.
        insecure: Accept any server certificate, which lets an attacker on the network read the credentials.
    """

    ca_file: File | None = None
    cert_file: File | None = None
    key_file: File | None = None
    insecure: bool = False

    def __post_init__(self) -> None:
        if (self.cert_file is None) != (self.key_file is None):
            raise ValueError("cert_file and key_file must be given together")


class Connecting(Opening["Client"]):
    """A connection attempt that has not started. The blocking API changes how it waits."""

    def __init__(self, settings: dict[str, object], token: Callable[[], str]) -> None:
        self.wait: Wait = in_loop
        super().__init__(self._connect(settings, token))

    async def _connect(self, settings: dict[str, object], token: Callable[[], str]) -> Client:
        call, notices = _native.connect(settings)
        threading.Thread(target=_serve, args=(notices, token), name="malachi-client", daemon=True).start()
        return Client(await complete(self.wait, call), self.wait)


def connect(
    brokers: str | Iterable[str] = "localhost:4040",
    *,
    user: str | None = None,
    password: str | None = None,
    token: str | Callable[[], str] | None = None,
    token_file: File | None = None,
    tls: Tls | bool = False,
    compression: Literal["none", "lz4", "zstd"] = "none",
    cluster_id: str | None = None,
    client_name: str = f"malachi-python/{_native.VERSION}",
    direct_routing: bool = True,
    connect_timeout: float = 10,
    request_timeout: float = 30,
    delivery_timeout: float = 120,
) -> Connecting:
    """Connects and logs in. Without credentials, only a development broker accepts the client.

    Args:
        brokers: `host:port` addresses, as a list or separated by commas. The client discovers the others.
        user: The user to log in as, with `password`.
        token: A JSON Web Token, or a function that a background thread calls for every new connection.
        token_file: A file with a token, which is read for every new connection.
        tls: `True` trusts the system's CA certificates.
        compression: The codec for produced batches.
        cluster_id: Refuse any other cluster. By default, the first broker decides.
        client_name: Identifies this client in quotas and in `malachi client list`.
        direct_routing: Turn it off if the addresses that the brokers advertise are unreachable.
        connect_timeout: Seconds for connecting and logging in.
        request_timeout: Seconds for one response.
        delivery_timeout: Seconds for which a producer retries a record.

    Raises:
        NetworkError, TlsError, AuthenticationError
    """
    if (user is None) != (password is None):
        raise ValueError("user and password must be given together")
    if sum(login is not None for login in (password, token, token_file)) > 1:
        raise ValueError("give only one of password, token and token_file")
    if not isinstance(tls, Tls | bool):
        raise TypeError(f"tls must be a malachi.Tls or a bool, not {type(tls).__name__}")
    if cluster_id is not None and not re.fullmatch("[0-9a-fA-F]{32}", cluster_id):
        raise ValueError("cluster_id must be 32 hexadecimal digits")
    if callable(token):
        check_plain_function("token", token)
    if token_file is not None:
        token = partial(Path(token_file).absolute().read_text, encoding="utf-8-sig")
    settings: dict[str, object] = {
        "brokers": list(map(_address, brokers.split(",") if isinstance(brokers, str) else brokers)),
        "login": None if user is None else (user, password),
        "has_token": token is not None,
        "tls": Tls() if tls is True else tls or None,
        "compression": compression,
        "cluster_id": None if cluster_id is None else int(cluster_id, 16),
        "client_name": client_name,
        "direct_routing": direct_routing,
        "connect_timeout": duration("connect_timeout", connect_timeout),
        "request_timeout": duration("request_timeout", request_timeout),
        "delivery_timeout": duration("delivery_timeout", delivery_timeout),
    }
    return Connecting(settings, token if callable(token) else lambda: token or "")


def _address(text: str) -> str:
    match = re.fullmatch(r"([\w.-]+|\[[\w:.%]+\])(?::(\d+))?", text.strip())
    if not match:
        raise ValueError(f"a broker address is host or host:port, not {text!r}")
    return f"{match[1]}:{integer('the port', int(match[2] or 4040), 1, 65535)}"


def check_plain_function(name: str, function: object) -> None:
    if not callable(function) or inspect.iscoroutinefunction(function):
        raise TypeError(f"{name} must be a function that is not async")


def _serve(notices: _native.Notices, token: Callable[[], str]) -> None:
    """Runs Python code for the Rust client, whose own threads stay out of the interpreter."""
    while notice := run(complete(in_thread, notices.next())):
        if isinstance(notice, str):
            log.warning("%s", notice)
            continue
        try:
            notice.answer(token())
        except Exception as error:
            notice.fail(f"{type(error).__name__}: {error}")


class Client(Closing):
    """A connection to a cluster, from `connect`. It reconnects by itself, so one per process is enough."""

    def __init__(self, native: _native.Connection, wait: Wait) -> None:
        self._native: _native.Connection | None = native
        self._wait = wait
        # Marks this client's producers without keeping it alive.
        self._identity = object()
        self._consumers: weakref.WeakSet[Consumer] = weakref.WeakSet()
        self._subscriptions: set[Subscription] = set()

    def _connection(self) -> _native.Connection:
        if self._native is None:
            raise ClosedError("the client is closed", "closed")
        return self._native

    @property
    def admin(self) -> Admin:
        """Manages topics, consumer groups and users."""
        return Admin(lambda: self._connection().admin(), self._wait)

    def producer(
        self, topic: str, *, partition: int | None = None, buffer_bytes: int = 32 * 2**20
    ) -> Producer:
        """Creates a producer. `buffer_bytes` bounds the unacknowledged records, plus 256 for each.

        With `partition`, all records go to that partition of a fixed topic, whatever their keys are.
        """
        if partition is not None:
            integer("partition", partition, 0, 2**32 - 1)
        integer("buffer_bytes", buffer_bytes, 1, 2**32 - 1)
        native = self._connection().producer(topic, partition, buffer_bytes)
        return Producer(native, self._wait, self._identity)

    def consumer(
        self,
        topic: str | Iterable[str],
        *,
        group: str | None = None,
        member: str | None = None,
        start: Position = "earliest",
        key: Data | None = None,
        last: int | None = None,
        auto_commit: bool = True,
        follow: bool = True,
        limit: int | None = None,
        batch_records: int = 500,
        fail_on_loss: bool = False,
        reconnect_timeout: float | None = None,
        processing_timeout: float = 300,
        on_event: Callable[[Event], object] | None = None,
    ) -> Opening[Consumer]:
        """Opens a consumer.

        Args:
            topic: A name, a prefix followed by `*`, or a list of both. Later matches are read in full.
            group: Share the topic's ranges with the group's other members. Without it, read all of them.
            member: A name in the group; by default, a generated one. A later consumer with the same name
                replaces this one, whose reads then raise `MemberFencedError`.
            start: `"earliest"`, `"latest"`, a time, a record id or a cursor. An existing group ignores it.
            key: Read only the records with this key. Needs one existing topic, and no group.
            last: Begin with the newest this many records that match `start` and `key`. Needs the same.
            auto_commit: Commit records when later ones are requested, and at the end.
            follow: Wait for new records. If false, end once caught up.
            limit: End after exactly this many records.
            batch_records: The most records that `poll_batch` returns, up to 1,000.
            fail_on_loss: Raise `RecordsLostError` instead of skipping records that were removed unread.
            reconnect_timeout: Seconds that an outage may last. Default: any time, or 30 without `follow`.
            processing_timeout: Seconds that a member may hold records without finishing one. It then loses
                its ranges, and rejoins at its next read.
            on_event: Called with every `Event`, during a read. Events are also logged.
        """
        if "" in (group, member):
            raise ValueError("group and member must not be empty")
        if member is not None and group is None:
            raise ValueError("member needs a group")
        if on_event is not None:
            check_plain_function("on_event", on_event)
        topics = topic if isinstance(topic, str) else ",".join(topic)
        if isinstance(key, str):
            key = key.encode()
        patience = None if reconnect_timeout is None else duration("reconnect_timeout", reconnect_timeout)
        settings = {
            "group": group,
            "member": member,
            "start": position("start", start),
            "key": None if key is None else memoryview(key).tobytes(),
            "last": None if last is None else integer("last", last, 0),
            "auto_commit": auto_commit,
            "follow": follow,
            "limit": None if limit is None else integer("limit", limit, 0),
            "batch_records": integer("batch_records", batch_records, 1, 1000),
            "fail_on_loss": fail_on_loss,
            "reconnect_timeout": patience,
            "processing_timeout": duration("processing_timeout", processing_timeout),
        }

        async def open_consumer() -> Consumer:
            native = await complete(self._wait, self._connection().consumer(topics, settings))
            cursor = start if isinstance(start, bytes) else None
            consumer = Consumer(native, self._wait, topics, auto_commit, on_event, cursor)
            self._consumers.add(consumer)
            return consumer

        return Opening(open_consumer())

    async def fetch_record(self, topic: str, id: str) -> Record:
        """Reads the record with this id. Raises `NotFoundError` if it has expired."""
        return Record(*await complete(self._wait, self._connection().fetch_record(topic, id)))

    def subscribe(
        self,
        topic: str | Iterable[str],
        handler: Callable[[Record], object],
        *,
        group: str | None = None,
        start: Position = "earliest",
        batch_records: int = 100,
        fail_on_loss: bool = False,
        processing_timeout: float = 300,
        on_event: Callable[[Event], object] | None = None,
    ) -> Opening[Subscription]:
        """Pushes records to `handler`, which may be async, in a new task. See `consumer` for options."""
        if not callable(handler):
            raise TypeError("handler must be a function")

        async def open_subscription() -> Subscription:
            consumer = await self.consumer(
                topic,
                group=group,
                start=start,
                batch_records=batch_records,
                fail_on_loss=fail_on_loss,
                processing_timeout=processing_timeout,
                on_event=on_event,
            )
            subscription = Subscription(consumer, handler)
            self._subscriptions.add(subscription)
            subscription._task.add_done_callback(lambda _: self._subscriptions.discard(subscription))
            return subscription

        return Opening(open_subscription())

    async def close(self, timeout: float | None = None) -> None:
        """Closes the subscriptions, flushes the producers, closes the consumers and disconnects.

        The consumers' current records stay uncommitted, because they may still be in use.
        """
        async with AsyncExitStack() as steps:
            steps.push_async_callback(self._disconnect, timeout)
            for subscription in self._subscriptions:
                steps.push_async_callback(subscription.close, timeout)

    async def _disconnect(self, timeout: float | None) -> None:
        deadline, self._native = deadline_after(timeout), None
        async with AsyncExitStack() as steps:
            for consumer in list(self._consumers):
                steps.push_async_callback(consumer._close, deadline)
            for producer, owner in _producer.unclosed.copy().items():
                if owner is self._identity:
                    steps.push_async_callback(_producer.close, producer, self._wait, deadline)
