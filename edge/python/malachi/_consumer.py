"""The consumer, which hands out the Rust client's batches record by record.

A batch can be committed only after all its records were handed out. The read in progress belongs to the
consumer and not to its caller, so a timeout or a cancellation loses nothing.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import math
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from itertools import starmap
from typing import Any

from . import _native
from ._arguments import deadline_after, integer
from ._closing import Closing, log
from ._waiting import Wait, complete
from .errors import AssignmentLostError, ClosedError

_LOG_LEVELS = {"caught_up": logging.DEBUG, "assigned": logging.INFO}
_CLOSE_SECONDS = 10


@dataclass(slots=True)
class Record:
    """A record that was read. `timestamp_ms` is the producer's Unix time."""

    key: bytes | None
    value: bytes
    timestamp_ms: int = 0
    headers: list[tuple[str, bytes]] = field(default_factory=list)
    topic: str = field(default="", compare=False)

    def json(self) -> Any:
        """Parses the value as JSON."""
        return json.loads(self.value)


@dataclass(frozen=True, slots=True)
class Event:
    """Something changed for a consumer.

    Attributes:
        kind: `assigned`, `assignment_lost`, `more_members_than_ranges`, `caught_up`, `lost`, `group_reset`,
            `waiting_for_topic`, `topic_deleted`, `waiting_for_hand_over`, `reconnecting` or `reconnected`.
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
        self._read: _native.Call[_native.Batch | dict[str, Any] | None] | None = None
        self._previous: _native.Batch | None = None
        self._current: _native.Batch | None = None
        self._committed: _native.Batch | None = None
        # For each topic, its last batch before the current one, until `commit` has dealt with it.
        self._uncommitted: dict[str, _native.Batch] = {}
        # The rest of the current batch.
        self._records: deque[Record] = deque()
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
        """The position after the last fully returned batch. Without a group, pass it as `start`.

        Before the first batch, it is the cursor that was passed as `start`, if any. It is `None` with
        `key`, `last` or several topics.
        """
        if not self._native.has_cursor:
            return None
        return batch.cursor() if (batch := self._last_full_batch()) else self._start

    def __aiter__(self) -> Consumer:
        return self

    async def __anext__(self) -> Record:
        if self._records or await self._fill(math.inf):
            return self._records.popleft()
        raise StopAsyncIteration

    async def poll(self, timeout: float | None = None) -> Record | None:
        """Returns the next record, or `None` after `timeout` seconds or at the end."""
        self._check_open()
        if self._records or await self._fill(deadline_after(timeout)):
            return self._records.popleft()
        return None

    async def poll_batch(
        self, timeout: float | None = None, *, max_records: int | None = None
    ) -> list[Record]:
        """Returns records as soon as there are any, or `[]` after `timeout` seconds or at the end."""
        self._check_open()
        wanted = sys.maxsize if max_records is None else integer("max_records", max_records, 1)
        await self._fill(deadline_after(timeout))
        if wanted < len(self._records):
            return [self._records.popleft() for _ in range(wanted)]
        records, self._records = list(self._records), deque()
        return records

    async def batches(self) -> AsyncIterator[list[Record]]:
        """Iterates over whole batches, which are the unit of commits."""
        while not self.ended and (records := await self.poll_batch()):
            yield records

    async def _fill(self, deadline: float) -> bool:
        """Reads until there are records to hand out, and returns whether there are."""
        if self._reading.locked():
            raise RuntimeError("another thread or task is already reading from this consumer")
        with self._reading:
            while not self._records and not self.ended:
                self._read = self._read or self._native.next()
                if not await self._wait(self._read, deadline) or self._closed:
                    break
                # A failed read stays in place, so every later one raises the same error.
                item = self._read.result()
                if isinstance(item, _native.Batch):
                    records = deque(starmap(Record, item.records()))
                    if self._current and self.member:
                        self._uncommitted[self._current.topic()] = self._current
                    self._previous, self._current, self._records, self._read = (
                        self._current,
                        item,
                        records,
                        None,
                    )
                elif item is None:
                    await self._commit_automatically(deadline_after(_CLOSE_SECONDS))
                    self._ended = True
                else:
                    self._read = None
                    self._report(Event(**item))
        return bool(self._records)

    def _report(self, event: Event) -> None:
        log.log(_LOG_LEVELS.get(event.kind, logging.WARNING), 'topic "%s": %s', event.topic, event.message)
        if event.kind == "topic_deleted":
            self._uncommitted.pop(event.topic, None)
        if self._on_event:
            self._on_event(event)

    def _last_full_batch(self) -> _native.Batch | None:
        return self._previous if self._records else self._current

    def _returned_of_partial_batch(self) -> int:
        return len(self._current) - len(self._records) if self._current and self._records else 0

    async def commit(self, timeout: float | None = None) -> int:
        """Commits every batch that was returned in full, and waits for the broker.

        Returns the number of returned records that stay uncommitted because their batch is not finished.
        Raises `AssignmentLostError` if the member was evicted meanwhile, and `ValueError` without a group.
        """
        self._check_open()
        if self.member is None:
            raise ValueError("a consumer without a group cannot commit; save its cursor instead")
        await self._commit(deadline_after(timeout))
        return self._returned_of_partial_batch()

    async def _commit(self, deadline: float) -> None:
        batches, lost = self._uncommitted.copy(), None
        if last := self._last_full_batch():
            batches[last.topic()] = last
        for topic, batch in batches.items():
            try:
                if batch is not self._committed:
                    await complete(self._wait, self._native.commit(batch), deadline, "the commit")
                    self._committed = batch
            except AssignmentLostError as error:
                # The other topics can still be committed.
                lost = error
            if self._uncommitted.get(topic) is batch:
                self._uncommitted.pop(topic, None)
        if lost:
            raise lost

    async def _commit_automatically(self, deadline: float) -> None:
        try:
            if self._auto_commit:
                await self._commit(deadline)
        except AssignmentLostError as error:
            log.warning("%s", error)

    def stop(self) -> None:
        """Ends the iteration after the current batch. Safe in a signal handler and from any thread."""
        self._native.stop()

    async def close(self, timeout: float | None = None) -> None:
        """Commits if `auto_commit` is on, and leaves the group, within `timeout` seconds (default: 10).

        During an exception, the current batch does not count as processed. Closing again does nothing.
        """
        deadline = deadline_after(_CLOSE_SECONDS if timeout is None else timeout)
        await self._close(deadline, is_processed=sys.exc_info()[1] is None)

    async def _close(self, deadline: float, is_processed: bool) -> None:
        if self._closed:
            return
        self.stop()
        if is_processed and self.member and (count := self._returned_of_partial_batch()):
            log.warning(
                'topic "%s": closed in the middle of a batch, so the group gets the last %d records again; '
                "stop(), limit=N or batch_records=1 avoids that",
                self._topic,
                count,
            )
        self._closed, self._current, self._records = True, self._last_full_batch(), deque()
        try:
            if is_processed:
                await self._commit_automatically(deadline)
        finally:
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
        """Ends the subscription after the current batch, without waiting. The handler may call this."""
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
        """Stops and waits. After `timeout` seconds, it abandons the current batch without a commit."""
        self.stop()
        if not await self.wait(timeout):
            self._task.cancel()
            await self.wait()
