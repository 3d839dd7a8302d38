"""The producer. Batching, routing, retries and idempotence are in the Rust client."""

# `inspect.signature` must not evaluate annotations: the slot `Delivery._native` hides the module.
from __future__ import annotations

import asyncio
import atexit
import os
from collections.abc import Generator, Iterable, Mapping
from typing import Any

from . import _native
from ._arguments import Data, Headers, deadline_after
from ._closing import Closing, log
from ._waiting import Wait, complete, in_thread, run
from .errors import BufferFullError, MalachiError, TimedOutError

type _Fields = tuple[Data, Data | None, list[tuple[str, Data | None]] | None, int | None]

_EXIT_FLUSH_SECONDS = 10
# A task that only sends would otherwise never let the event loop run.
_SENDS_PER_TURN = 256

# The producers whose outcome nobody has seen yet, even if they were garbage collected, and their clients.
unclosed: dict[_native.Producer, object] = {}
os.register_at_fork(after_in_child=unclosed.clear)


class Delivery:
    """The outcome of one record. Await it, or ignore it: the record is sent either way."""

    __slots__ = ("_native", "_producer")

    def __init__(self, native: _native.Delivery, producer: Producer) -> None:
        self._native = native
        self._producer = producer

    def done(self) -> bool:
        """Whether the record has been stored or has failed."""
        return self._native.done()

    async def result(self, timeout: float | None = None) -> str | None:
        """Waits until the record is stored durably and returns its id, or raises its `MalachiError`.

        After `timeout` seconds it raises `TimedOutError`, and the delivery continues. The id is `None`
        in the rare case that the node does not know the range that stored the record.
        """
        stored = self._native.stored(self._producer._native)
        return await complete(
            self._producer._wait, stored, deadline_after(timeout), "the record's acknowledgement"
        )

    def __await__(self) -> Generator[Any, None, str | None]:
        return self.result().__await__()


class Producer(Closing):
    """Writes to one topic. Records with the same key are stored in the order of their `send` calls.

    Once a record has failed, the producer refuses further ones, so that none can overtake it.
    """

    def __init__(self, native: _native.Producer, wait: Wait, owner: object) -> None:
        self._native = native
        self._wait = wait
        self._turn = asyncio.Lock()
        self._waiting_senders = 0
        self._sends_left = _SENDS_PER_TURN
        _report(filter(_native.Producer.is_finished, list(unclosed)), timeout=0)
        unclosed[native] = owner

    async def send(
        self,
        value: Data,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        timeout: float | None = None,
    ) -> Delivery:
        """Queues a record, waiting only while the buffer is full. Strings are encoded as UTF-8.

        `timestamp_ms` is Unix time, by default now. If this call raises or is cancelled, the record was not
        queued. It raises `BufferFullError` after `timeout` seconds, `RecordTooLargeError`, or the error of an
        earlier record.
        """
        fields, deadline = (value, key, header_list(headers), timestamp_ms), deadline_after(timeout)
        # Tasks take turns once one has to wait, so that `gather` keeps the order of its sends.
        if self._sends_left and not self._waiting_senders:
            self._sends_left -= 1
            if isinstance(sent := self._native.send(*fields), _native.Delivery):
                return Delivery(sent, self)
        self._waiting_senders += 1
        try:
            await self._take_turn(timeout)
            try:
                if not self._sends_left:
                    await asyncio.sleep(0)
                self._sends_left = _SENDS_PER_TURN
                return Delivery(await self._send_when_room(fields, deadline), self)
            finally:
                self._turn.release()
        finally:
            self._waiting_senders -= 1

    async def _take_turn(self, timeout: float | None) -> None:
        try:
            await asyncio.wait_for(self._turn.acquire(), timeout if self._waiting_senders > 1 else None)
        except TimeoutError:
            raise self._buffer_full() from None

    async def _send_when_room(self, fields: _Fields, deadline: float) -> _native.Delivery:
        while not isinstance(sent := self._native.send(*fields), _native.Delivery):
            try:
                await complete(self._wait, sent, deadline)
            except TimedOutError:
                raise self._buffer_full() from None
        return sent

    def _buffer_full(self) -> BufferFullError:
        return BufferFullError(
            f"the buffer is full, with {self.pending} records", "buffer_full", retriable=True
        )

    async def delete(self, key: Data, *, timeout: float | None = None) -> Delivery:
        """Sends a tombstone, which deletes `key` from a compacted topic. Kafka consumers see a null value."""
        return await self.send(b"", key=key, headers={"malachi-tombstone": b""}, timeout=timeout)

    async def send_and_wait(
        self,
        value: Data,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
    ) -> str | None:
        """Sends a record, and returns its id once it is stored. If interrupted, it may still be stored."""
        return await (await self.send(value, key=key, headers=headers, timestamp_ms=timestamp_ms))

    @property
    def pending(self) -> int:
        """The number of queued records whose outcome is not known yet."""
        return self._native.pending()

    async def flush(self, timeout: float | None = None) -> None:
        """Waits until all records sent so far are stored, or raises the first one's failure.

        The error's `may_have_happened` covers all failed records. After `timeout` seconds it raises
        `TimedOutError`, and the deliveries continue.
        """
        await _flush(self._native, self._wait, deadline_after(timeout))

    async def close(self, timeout: float | None = None) -> None:
        """Refuses further records, and flushes. Closing again does nothing."""
        await close(self._native, self._wait, deadline_after(timeout))

    def __del__(self) -> None:
        self._native.close()


def header_list(headers: Headers | None) -> list[tuple[str, Data | None]] | None:
    if headers is None:
        return None
    return list(headers.items() if isinstance(headers, Mapping) else headers)


async def _flush(native: _native.Producer, wait: Wait, deadline: float) -> None:
    await complete(wait, native.flush(), deadline, f"the acknowledgement of {native.pending()} records")


async def close(native: _native.Producer, wait: Wait, deadline: float) -> None:
    native.close()
    if native not in unclosed:
        return
    # An interrupt leaves the producer registered, for its client or the exit handler to flush.
    try:
        await _flush(native, wait, deadline)
    except MalachiError:
        unclosed.pop(native, None)
        raise
    unclosed.pop(native, None)


def _report(producers: Iterable[_native.Producer], timeout: float) -> None:
    deadline = deadline_after(timeout)
    for native in producers:
        try:
            run(close(native, in_thread, deadline))
        except MalachiError as error:
            log.error("a producer that was never closed has failed: %s", error)


atexit.register(lambda: _report(list(unclosed), _EXIT_FLUSH_SECONDS))
