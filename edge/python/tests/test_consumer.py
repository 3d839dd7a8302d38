import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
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


def crash(records, after=lambda: None):
    for record in records:
        1 / (int(record.value) - 350)
        after()


def crash_in_the_block(consumer):
    with pytest.raises(ZeroDivisionError), consumer:
        crash(consumer)


def crash_and_leave_the_block_normally(consumer):
    with consumer, pytest.raises(ZeroDivisionError):
        crash(consumer)


def crash_after_a_commit_of_each_record(consumer):
    with pytest.raises(ZeroDivisionError), consumer:
        crash(consumer, consumer.commit)


def crash_outside_a_generator(consumer):
    def records():
        with consumer:
            yield from iter(consumer.poll, None)

    with pytest.raises(ZeroDivisionError), closing(records()) as generator:
        crash(generator)


@pytest.mark.parametrize("run", [value for name, value in list(globals().items()) if "crash_" in name])
def test_a_group_resumes_at_the_record_that_failed(client, topic, run):
    fill(client, topic, range(1000))
    for _ in range(2):
        run(client.consumer(topic, group="g", auto_commit=run is not crash_after_a_commit_of_each_record))
    assert stored(client, topic, group="g") == list(range(350, 1000))


def test_finished_records_are_committed_while_the_handler_has_the_next(client, topic, caplog):
    fill(client, topic, range(30))
    with client.consumer(topic, group="g") as consumer:
        for lag in (30, 29, 28):
            next(consumer)
            until(lambda lag=lag: client.admin.describe_group(topic, "g")["lag"] == lag)
    assert "closing does not commit" in caplog.text
    assert stored(client, topic, group="g") == list(range(2, 30))


def test_a_commit_covers_exactly_the_records_that_were_returned(client, topic):
    fill(client, topic, range(30))
    with client.consumer(topic, group="g", auto_commit=False, follow=False, batch_records=10) as consumer:
        count = len(consumer.poll_batch())
        assert numbers(consumer.poll_batch(max_records=1)) == [count]
        consumer.commit()
        assert sum(map(len, consumer.batches())) == 29 - count and consumer.ended
    assert stored(client, topic, group="g") == list(range(count + 1, 30))


def test_an_id_reads_starts_from_and_commits_its_record(client, topic):
    with client.producer(topic) as producer:
        ids = [it.result() for it in [producer.send(str(number), key="k") for number in range(9)]]
        ids.append(producer.send_and_wait("9"))
    with client.consumer(topic, group="g", auto_commit=False, follow=False) as consumer:
        records = list(consumer)
        consumer.commit(records[2])
        consumer.commit(ids[4])
        with pytest.raises(ValueError, match="id"):
            consumer.commit("nonsense")
    assert [it.id for it in records] == [it.id for it in client.consumer(topic, last=10, follow=False)] == ids
    assert stored(client, topic, group="g") == list(range(5, 10))
    fetched = pickle.loads(pickle.dumps(client.fetch_record(topic, ids[3])))
    assert (fetched, fetched.id, fetched.topic) == (records[3], ids[3], topic)
    assert stored(client, topic, start=ids[7]) == [7, 8, 9]
    assert client.admin.reset_group(topic, "g", ids[8]) == 2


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
    subscription = client.subscribe(topic, lambda record: 1 / (int(record.value) - 1), group="g")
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
        first = next(client.consumer("t")).id
        # The split seals the only segment, which lets it expire.
        client.admin.alter_topic("t", ranges=2, retention_bytes=1)
        until(lambda: stored(client, "t") == [])
        with pytest.raises(malachi.NotFoundError, match="Retention or compaction has deleted"):
            client.fetch_record("t", first)
        with pytest.raises(malachi.RecordsLostError) as raised:
            stored(client, "t", group="g", fail_on_loss=True)
        events = []
        stored(client, "t", group="g", start=first, on_event=events.append)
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
