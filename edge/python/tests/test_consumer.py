from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta

import pytest

import malachi
from brokers import PATIENCE, Broker, fill, numbers, stored, until


def test_a_group_resumes_exactly_after_a_limit(client, topic):
    fill(client, topic, range(100))
    assert stored(client, topic, group="g", limit=37) == list(range(37))
    assert stored(client, topic, group="g") == list(range(37, 100))
    assert stored(client, topic, group="g") == []


def test_members_share_the_ranges(client, topic):
    client.admin.alter_topic(topic, ranges=4)
    received, assigned = ([], []), [[], []]
    for index in range(2):

        def note(event, index=index):
            if event.kind == "assigned":
                assigned[index] = event.ranges

        client.subscribe(topic, received[index].append, group="g", on_event=note)
    until(lambda: list(map(len, assigned)) == [2, 2])
    fill(client, topic, range(400))
    until(lambda: sum(map(len, received)) >= 400)
    assert all(received) and sorted(numbers(received[0] + received[1])) == list(range(400))


def test_an_exception_leaves_its_record_uncommitted(client, topic):
    fill(client, topic, range(5))
    with pytest.raises(ZeroDivisionError), client.consumer(topic, group="g", batch_records=1) as consumer:
        for record in consumer:
            1 / (int(record.value) - 2)
    with client.consumer(topic, group="g", batch_records=1) as consumer:
        assert next(consumer).value == b"2"
    assert stored(client, topic, group="g") == [3, 4]


def test_a_commit_never_covers_records_that_were_not_returned(client, topic, caplog):
    fill(client, topic, range(30))
    with client.consumer(topic, group="g", batch_records=10) as consumer:
        count = len(consumer.poll_batch())
        assert numbers(consumer.poll_batch(max_records=1)) == [count]
        assert consumer.commit() == 1
    assert "middle of a batch" in caplog.text
    assert stored(client, topic, group="g") == list(range(count, 30))


def test_without_auto_commit_only_commit_commits(client, topic):
    fill(client, topic, range(30))
    with client.consumer(topic, group="g", auto_commit=False, follow=False, batch_records=10) as consumer:
        count = len(consumer.poll_batch())
        assert consumer.commit() == 0
        assert sum(map(len, consumer.batches())) == 30 - count and consumer.ended
    assert stored(client, topic, group="g") == list(range(count, 30))


def test_start_positions(client, topic):
    fill(client, topic, range(3))
    with client.consumer(topic, start="latest") as consumer:
        assert consumer.poll(0.05) is None and not consumer.ended
        fill(client, topic, [3])
        assert consumer.poll().value == b"3"
    fill(client, topic, [4])
    assert stored(client, topic, start=consumer.cursor) == [4]
    assert stored(client, topic, start=datetime.now() - timedelta(hours=1)) == list(range(5))
    assert stored(client, topic, start=datetime.now() + timedelta(hours=1)) == []


@pytest.mark.parametrize("method", ["stop", "close"])
def test_a_waiting_read_lets_another_thread_run_and_end_it(client, topic, method):
    events = []
    with ThreadPoolExecutor() as pool, client.consumer(topic, group="g", on_event=events.append) as consumer:
        read = pool.submit(list, consumer)
        until(lambda: events)
        with pytest.raises(RuntimeError, match="already reading"):
            consumer.poll(0)
        getattr(consumer, method)()
        assert read.result(PATIENCE) == []


def test_a_failing_handler_ends_its_subscription(client, topic):
    fill(client, topic, range(3))
    subscription = client.subscribe(
        topic, lambda record: 1 / (int(record.value) - 1), group="g", batch_records=1
    )
    with pytest.raises(ZeroDivisionError):
        subscription.wait()
    assert stored(client, topic, group="g") == [1, 2]


def test_a_deleted_topic_ends_the_read(client, topic):
    fill(client, topic, [1])
    with pytest.raises(malachi.NotFoundError), client.consumer(topic, group="g") as consumer:
        for _ in consumer:
            client.admin.delete_topic(topic)


def test_expired_records_are_an_event_or_an_error(tmp_path):
    with Broker(tmp_path).start(RETENTION_INTERVAL_MS=50) as broker, broker.connect() as client:
        client.admin.create_topic("t")
        fill(client, "t", range(10))
        stored(client, "t", group="g", limit=3)
        # The split seals the only segment, which lets it expire.
        client.admin.alter_topic("t", ranges=2, retention_bytes=1)
        until(lambda: stored(client, "t") == [])
        with pytest.raises(malachi.RecordsLostError) as raised:
            stored(client, "t", group="g", fail_on_loss=True)
        events = []
        stored(client, "t", group="g", on_event=events.append)
        assert raised.value.count == sum(event.count for event in events if event.kind == "lost") == 7


def test_bad_options_are_named(client):
    for name, value in {"start": 1700000000, "batch_records": 0, "limit": -1, "member": "m"}.items():
        with pytest.raises(ValueError, match=name):
            client.consumer("t", **{name: value})


def test_key_and_last_select_records(client, topic):
    fill(client, topic, range(200))
    assert stored(client, topic, last=3) == [197, 198, 199]
    assert stored(client, topic, key="7") == [7, 57, 107, 157]
    assert stored(client, topic, key="7", start="latest") == []
    assert stored(client, topic, last=100, limit=20, batch_records=7) == list(range(100, 120))
    with client.consumer(topic, key=b"7", last=1) as consumer:
        fill(client, topic, [206, 207])
        assert numbers([next(consumer), next(consumer)]) == [157, 207] and consumer.cursor is None
    with pytest.raises(ValueError, match="group"):
        client.consumer(topic, group="g", last=1)


def test_a_commit_covers_every_topic(client, topic):
    client.admin.create_topic(other := f"{topic}.other")
    fill(client, topic, range(10))
    fill(client, other, range(10, 20))
    with client.consumer([topic, other], group="g", auto_commit=False, limit=15) as consumer:
        records = list(consumer)
        consumer.commit()
    assert len(records) == 15 and all((it.topic == topic) == (int(it.value) < 10) for it in records)
    assert sorted(numbers(records) + stored(client, f"{topic}*", group="g")) == list(range(20))
