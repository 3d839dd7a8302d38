import pickle
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import malachi
from brokers import stored, until
from malachi import Record


@pytest.mark.parametrize("compression", ["none", "lz4", "zstd"])
def test_records_round_trip(broker, topic, compression):
    with broker.connect(compression=compression) as client, client.producer(topic) as producer:
        producer.send("é" * 500, key="", headers={"a": "1", "b": None, "c": ""}, timestamp_ms=1)
        producer.send(bytearray(b"\xff"), key=memoryview(b"k"), headers=[("a", b"\0")] * 2, timestamp_ms=2)
        producer.send_and_wait(b'{"id": 1}')
        first, second, third = client.consumer(topic, follow=False)
    assert first == Record(b"", "é".encode() * 500, 1, [("a", b"1"), ("b", None), ("c", b"")])
    assert second == Record(b"k", b"\xff", 2, [("a", b"\0")] * 2)
    assert (third.key, third.json()) == (None, {"id": 1})
    assert third.timestamp_ms == pytest.approx(time.time() * 1000, rel=0.001)


def test_a_compacted_topic_takes_tombstones_and_needs_keys(client, topic):
    client.admin.alter_topic(topic, compact=True)
    with client.producer(topic) as producer:
        producer.send("", key="a")
        producer.delete("b")
    assert [it.is_tombstone for it in client.consumer(topic, follow=False)] == [False, True]
    with pytest.raises(malachi.MalachiError, match="needs a key"), client.producer(topic) as producer:
        producer.send_and_wait("1")


def test_a_bad_record_affects_no_other(client, topic):
    with client.producer(topic) as producer:
        for value in (None, 5, [1], {"id": 1}):
            with pytest.raises(TypeError, match="expected bytes or str"):
                producer.send(value)
        with pytest.raises(malachi.RecordTooLargeError):
            producer.send(bytes(17 * 2**20))
        producer.send("1")
    with pytest.raises(malachi.ClosedError):
        producer.send("2")
    assert stored(client, topic) == [1]


def test_a_refusal_reaches_every_call_and_says_that_nothing_was_written(client):
    producer = client.producer("missing")
    for call in (producer.send("1").result, lambda: producer.send("2"), producer.flush, producer.close):
        with pytest.raises(malachi.NotFoundError, match='topic "missing"') as raised:
            call()
        error = pickle.loads(pickle.dumps(raised.value))
        assert (error.code, error.may_have_happened, error.retriable) == ("no_such_topic", False, False)


def test_closing_the_client_reports_a_dropped_producer(client):
    client.producer("missing").send("1")
    with pytest.raises(malachi.NotFoundError):
        client.close()
    with pytest.raises(malachi.ClosedError):
        client.admin.list_topics()


def test_an_unanswered_write_may_have_happened(own_broker):
    with own_broker.connect(delivery_timeout=0) as client:
        producer = client.producer("t")
        producer.send_and_wait("1")
        own_broker.pause()
        delivery = producer.send(bytes(10_000))
        until(lambda: own_broker.unread_bytes() >= 10_000)
        own_broker.kill()
        for call, expected in (
            (delivery.result, True),
            (lambda: producer.send("3"), False),
            (producer.close, True),
        ):
            with pytest.raises(malachi.NetworkError) as raised:
                call()
            assert pickle.loads(pickle.dumps(raised.value)).may_have_happened is expected


def test_the_buffer_is_bounded_and_a_timeout_drops_nothing(own_broker):
    with own_broker.connect() as client, client.producer("t", buffer_bytes=3000) as producer:
        own_broker.pause()
        deliveries = [producer.send(str(number)) for number in range(10)]
        with pytest.raises(malachi.BufferFullError):
            producer.send("10", timeout=0.05)
        with pytest.raises(TimeoutError, match="10 records.*may have taken effect"):
            producer.flush(timeout=0)
        assert producer.pending == 10 and not deliveries[0].done()
        own_broker.resume()
        producer.send_and_wait("11".ljust(5000))
        assert producer.pending == 0 and deliveries[0].done()
        assert stored(client, "t") == [*range(10), 11]


def test_threads_share_a_producer(client, topic):
    with client.producer(topic, buffer_bytes=50_000) as producer, ThreadPoolExecutor() as pool:
        list(pool.map(lambda first: [producer.send(str(n)) for n in range(first, 4000, 4)], range(4)))
    assert sorted(stored(client, topic), key=lambda n: n % 4) == sorted(range(4000), key=lambda n: n % 4)


def test_only_a_fixed_topic_has_a_partition_to_name(client, topic):
    with pytest.raises(malachi.MalachiError) as raised, client.producer(topic, partition=0) as producer:
        producer.send("1")
    assert raised.value.code == "no_such_partition"
