"""Slow, blocked and duplicate members of a group."""

import queue
import threading
from collections import defaultdict

import pytest

import malachi
from brokers import PATIENCE, fill, numbers, until


def members_of(client, topic):
    return {member["member"]: member for member in client.admin.describe_group(topic, "g")["members"]}


def key_that_moves(client, topic):
    """A key that member `a` hands over when `b` joins. Ranges that `a` has not read from move at once."""
    with client.consumer(topic, group="probe", member="a") as first:
        first.commit(first.poll(PATIENCE))
        with client.consumer(topic, group="probe", member="b") as second:
            return second.poll(PATIENCE).key


def test_a_slow_member_hands_over_after_its_current_record(client, topic):
    client.admin.alter_topic(topic, ranges=4)
    fill(client, topic, range(5000))
    key = key_that_moves(client, topic)
    with client.consumer(topic, group="g", member="a") as first:
        seen = [first.poll(PATIENCE) for _ in range(3)]
        while seen[-1].key != key:
            seen.append(first.poll(PATIENCE))
        events = []
        with client.consumer(topic, group="g", member="b", on_event=events.append) as second:
            # The first member is still at a record of a range that it must hand over.
            until(lambda: second.poll(0.1) or any(it.kind == "waiting_for_hand_over" for it in events))
            assert not any(event.ranges for event in events)
            seen += [first.poll(PATIENCE), second.poll(PATIENCE)]
            while len(seen) < 5000:
                seen += until(lambda: first.poll_batch(0) + second.poll_batch(0))
    assert sorted(numbers(seen)) == list(range(5000))
    by_key = defaultdict(list)
    for record in seen:
        by_key[record.key].append(int(record.value))
    assert all(values == sorted(values) for values in by_key.values())


def test_a_blocked_handler_loses_its_ranges_until_it_reads_again(client, topic):
    client.admin.alter_topic(topic, ranges=2)
    fill(client, topic, range(100))
    entered, released, events, others = queue.Queue(), threading.Event(), [], []

    def block(record):
        entered.put(record)
        released.wait()

    client.subscribe(topic, block, group="g", processing_timeout=4, on_event=events.append)
    try:
        entered.get(timeout=PATIENCE)
        client.subscribe(topic, others.append, group="g")
        blocked = until(lambda: [it for it in members_of(client, topic).values() if it["blocked"]])
        assert blocked[0]["user"] and blocked[0]["address"] == "127.0.0.1" and blocked[0]["held_ms"] >= 2000
        until(lambda: len(others) == 100)
        assert len(members_of(client, topic)) == 1
    finally:
        released.set()
    until(lambda: len(members_of(client, topic)) == 2)
    assert "evicted" in [event.kind for event in events]


def test_an_operator_evicts_a_member(client, topic):
    fill(client, topic, range(10))
    with client.consumer(topic, group="g", member="a") as consumer:
        assert numbers([consumer.poll(PATIENCE)]) == [0]
        client.admin.evict_member(topic, "g", "a")
        with pytest.raises(malachi.NotFoundError):
            client.admin.evict_member(topic, "g", "a")


def test_the_older_of_two_consumers_with_one_name_is_fenced(client, topic):
    with client.consumer(topic, group="g", member="a") as older:
        with client.consumer(topic, group="g", member="a") as newer:
            with pytest.raises(malachi.MemberFencedError, match="same member name"):
                older.poll(PATIENCE)
            fill(client, topic, range(1))
            assert numbers([newer.poll(PATIENCE)]) == [0]
