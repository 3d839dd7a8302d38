"""The consumer. The Rust client tracks its progress, so it takes from there only what it hands out.

A read returns records only once they have arrived, so a timeout or a cancellation loses nothing.
"""

import asyncio
import inspect
import json
import logging
import math
import sys
import threading
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from itertools import starmap
from typing import Any

from . import _native
from ._arguments import deadline_after, integer
from ._closing import Closing, log
from ._waiting import Wait, complete, in_loop
from .errors import AssignmentLostError, ClosedError

_LOG_LEVELS = {"caught_up": logging.DEBUG, "assigned": logging.INFO}
_CLOSE_SECONDS = 10
_RECORDS_MAX = 1000
# A task that only reads a backlog would otherwise never let the event loop run.
_RECORDS_PER_TURN = 256


@dataclass(slots=True)
class Record:
    """A record that was read. `timestamp_ms` is the producer's Unix time.

    `id` names the record within its topic for as long as it is stored.
    """

    key: bytes | None
    value: bytes
    timestamp_ms: int = 0
    headers: list[tuple[str, bytes | None]] = field(default_factory=list)
    topic: str = field(default="", compare=False)
    id: str | None = field(default=None, compare=False)

    @property
    def is_tombstone(self) -> bool:
        """Whether the record deletes its key. An empty value alone does not."""
        return not self.value and any(name == "malachi-tombstone" for name, _ in self.headers)

    def json(self) -> Any:
        """Parses the value as JSON."""
        return json.loads(self.value)


@dataclass(frozen=True, slots=True)
class Event:
    """Something changed for a consumer.

    Attributes:
        kind: `assigned`, `assignment_lost`, `more_members_than_ranges`, `caught_up`, `lost`, `group_reset`,
            `waiting_for_topic`, `topic_deleted`, `topic_denied`, `waiting_for_hand_over`, `reconnecting` or
            `reconnected`. `evicted` means that the member timed out or was removed.
            Later releases may add more.
        message: One line for a log.
        ranges: For `assigned`, the ids of all ranges that the member now has.
        count: For `lost`, the number of records, if it is known.
        topic: The topic that the event is about.
    """

    kind: str
    message: str
    ranges: list[int] | None = None
    count: int | None = None
    topic: str = ""


class Consumer(Closing):
    """Reads topics, in order for each key. One thread or task at a time may iterate or poll."""

    def __init__(
        self,
        native: _native.Consumer,
        wait: Wait,
        topic: str,
        auto_commit: bool,
        on_event: Callable[[Event], object] | None,
        start: bytes | None,
    ) -> None:
        self._start = start
        self._native = native
        self._wait = wait
        self._topic = topic
        self._auto_commit = auto_commit and native.member is not None
        self._on_event = on_event
        self._reading = threading.Lock()
        # What was taken from the Rust client and not handed out: an event, or the fields of records.
        self._inbox: list[Any] = []
        # How many records the application has, and has neither committed nor gone on from.
        self._in_hand = 0
        self._turn_left = _RECORDS_PER_TURN
        self._is_drained = False
        self._ended = False
        self._closed = False

    @property
    def member(self) -> str | None:
        """The name under which this consumer joined its group."""
        return self._native.member

    @property
    def ended(self) -> bool:
        """Whether no more records will come, because of `follow=False`, `limit`, `stop` or `close`."""
        return self._ended or self._closed

    @property
    def cursor(self) -> bytes | None:
        """The position after the last record that was returned. Without a group, pass it as `start`.

        Before the first record, it is the cursor that was passed as `start`, if any. It is `None` with
        `key`, `last` or several topics.
        """
        return self._native.cursor() or self._start

    def __aiter__(self) -> Consumer:
        return self

    async def __anext__(self) -> Record:
        if self._turn_left > 0 and (record := self._take_one()):
            self._turn_left -= 1
            return record
        for record in await self._take(1, math.inf):
            return record
        raise StopAsyncIteration

    async def poll(self, timeout: float | None = None) -> Record | None:
        """Returns the next record, or `None` after `timeout` seconds or at the end."""
        return next(iter(await self.poll_batch(timeout, max_records=1)), None)

    async def poll_batch(
        self, timeout: float | None = None, *, max_records: int | None = None
    ) -> list[Record]:
        """Returns records as soon as there are any, or `[]` after `timeout` seconds or at the end."""
        self._check_open()
        wanted = _RECORDS_MAX if max_records is None else integer("max_records", max_records, 1)
        return await self._take(min(wanted, _RECORDS_MAX), deadline_after(timeout))

    async def batches(self) -> AsyncIterator[list[Record]]:
        """Iterates over lists of records. Asking for one declares the earlier ones processed."""
        while not self.ended and (records := await self.poll_batch()):
            yield records

    async def _take(self, wanted: int, deadline: float) -> list[Record]:
        """Waits for records, and reports the events before them."""
        if self._reading.locked():
            raise RuntimeError("another thread or task is already reading from this consumer")
        with self._reading:
            if self._turn_left <= 0 and self._wait is in_loop:
                self._turn_left = _RECORDS_PER_TURN
                await asyncio.sleep(0)
            while not (records := self._take_now(wanted)) and not self.ended:
                if self._inbox:
                    self._report(Event(**self._inbox.pop()))
                elif self._is_drained:
                    await self._commit_automatically()
                    self._ended = True
                elif not await self._wait_for_change(deadline):
                    break
        self._turn_left -= len(records)
        return records

    def _take_one(self) -> Record | None:
        """A shortcut for iterating over records that have arrived. `_take` handles everything else."""
        if (inbox := self._inbox) or self._ended or self._closed or self._reading.locked():
            return None
        self._in_hand = 0
        if not self._native.take(1, inbox) or not isinstance(fields := inbox[0], list):
            return None
        record = Record(*fields[0])
        self._in_hand = 1
        del inbox[0]
        return record

    def _take_now(self, wanted: int) -> list[Record]:
        """Returns the next records if they have arrived. This declares the earlier ones processed."""
        if self._ended or self._closed:
            return []
        if not (inbox := self._inbox):
            self._in_hand = 0
            self._is_drained = self._native.take(wanted, inbox) is False
        if not inbox or not isinstance(fields := inbox[0], list):
            return []
        records = list(starmap(Record, fields[:wanted]))
        self._in_hand = len(records)
        # Only after an interrupt can there be more than are wanted.
        inbox[:] = [fields[wanted:]] if len(fields) > wanted else []
        return records

    async def _wait_for_change(self, deadline: float) -> bool:
        changed = self._native.changed()
        try:
            return await self._wait(changed, deadline)
        finally:
            changed.cancel()

    def _report(self, event: Event) -> None:
        log.log(_LOG_LEVELS.get(event.kind, logging.WARNING), 'topic "%s": %s', event.topic, event.message)
        if self._on_event:
            self._on_event(event)

    async def commit(self, record: Record | str | None = None, *, timeout: float | None = None) -> None:
        """Commits all records that were returned, and waits for the broker.

        Given a record or its id, it commits only that record and the earlier ones of its topic. Raises
        `AssignmentLostError` if the member was evicted meanwhile, and `ValueError` without a group.
        """
        self._check_open()
        if self.member is None:
            raise ValueError("a consumer without a group cannot commit; save its cursor instead")
        last = record.id if isinstance(record, Record) else record
        if last is None and record is not None:
            raise ValueError("the record has no id; pass one that this consumer returned")
        self._in_hand = 0
        await complete(self._wait, self._native.commit(last), deadline_after(timeout), "the commit")

    async def _commit_automatically(self) -> None:
        try:
            if self._auto_commit:
                await self.commit(timeout=_CLOSE_SECONDS)
        except AssignmentLostError as error:
            log.warning("%s", error)

    def stop(self) -> None:
        """Ends the iteration after the current record. Safe in a signal handler and from any thread."""
        self._native.stop()

    async def close(self, timeout: float | None = None) -> None:
        """Finishes the pending commits and leaves the group, within `timeout` seconds (default: 10).

        It does not commit the records of the last read, because the application may have failed on them.
        Closing again does nothing.
        """
        if self._auto_commit and self._in_hand and not self._closed and sys.exc_info()[1] is None:
            log.warning(
                'topic "%s": the group gets the last %d record(s) again, because closing does not commit '
                "them; if they were processed, call commit() first, or end with stop() or limit=N",
                self._topic,
                self._in_hand,
            )
        await self._close(deadline_after(_CLOSE_SECONDS if timeout is None else timeout))

    async def _close(self, deadline: float) -> None:
        if not self._closed:
            self._closed = True
            self.stop()
            await complete(self._wait, self._native.close(), deadline, "the last commit")

    def _check_open(self) -> None:
        if self._closed:
            raise ClosedError("the consumer is closed", "closed")


class Subscription(Closing):
    """Calls a handler for each record, one at a time. An exception ends it without a commit."""

    def __init__(self, consumer: Consumer, handler: Callable[[Record], object]) -> None:
        self._consumer = consumer
        self._task = asyncio.create_task(self._run(handler))

    async def _run(self, handler: Callable[[Record], object]) -> None:
        try:
            async with self._consumer:
                async for record in self._consumer:
                    if inspect.isawaitable(result := handler(record)):
                        await result
        except Exception as error:
            log.error('topic "%s": the subscription has failed: %r', self._consumer._topic, error)
            raise

    def stop(self) -> None:
        """Ends the subscription after the current record, without waiting. The handler may call this."""
        self._consumer.stop()

    async def wait(self, timeout: float | None = None) -> bool:
        """Returns whether the subscription ended within `timeout` seconds. Raises the error that ended it."""
        if asyncio.current_task() is self._task:
            raise RuntimeError("a handler cannot wait for its own subscription; call stop()")
        await asyncio.wait([self._task], timeout=timeout)
        if self._task.done() and not self._task.cancelled():
            self._task.result()
        return self._task.done()

    async def close(self, timeout: float | None = None) -> None:
        """Stops and waits. After `timeout` seconds, it abandons the current record without a commit."""
        self.stop()
        if not await self.wait(timeout):
            self._task.cancel()
            await self.wait()
