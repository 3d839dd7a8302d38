"""Signals, exits and forks, each in an interpreter of its own."""

import os
import signal
import subprocess
import sys
import textwrap
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from brokers import PATIENCE, fill, stored, until


@contextmanager
def python(broker, topic, code):
    # A shell's background jobs inherit an ignored SIGINT.
    prelude = f"""
import asyncio, os, signal, sys, malachi
signal.signal(signal.SIGINT, signal.default_int_handler)
address, topic = {broker.address!r}, {topic!r}
client = malachi.connect(address)
"""
    command = [sys.executable, "-u", "-Wignore::DeprecationWarning", "-c", prelude + textwrap.dedent(code)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def finish(process):
    return process.communicate(timeout=PATIENCE)[0], process.returncode


def interrupt(process):
    assert process.stdout.readline() == "waiting\n"
    until(lambda: ") S " in Path(f"/proc/{process.pid}/stat").read_text())
    process.send_signal(signal.SIGINT)
    output, status = finish(process)
    assert status == -signal.SIGINT, output
    return output


WAITS = {
    "read": "with client.consumer(topic, group='g') as c: print('waiting'); next(c)",
    "subscription": "with client.subscribe(topic, print, group='g') as s: print('waiting'); s.wait()",
    "asyncio": """
        async def main():
            async with malachi.aio.connect(address) as client, client.consumer(topic, group='g') as c:
                print('waiting')
                await c.poll()
        asyncio.run(main())
    """,
}


@pytest.mark.parametrize("wait", WAITS)
def test_ctrl_c_ends_a_wait(broker, topic, wait):
    with python(broker, topic, WAITS[wait]) as process:
        interrupt(process)


def test_ctrl_c_ends_a_flush_to_a_hanging_broker(own_broker):
    code = """
        with client, client.producer(topic) as producer:
            os.kill(os.getpid(), signal.SIGSTOP)
            producer.send("1")
            print("waiting")
            producer.flush()
    """
    with python(own_broker, "t", code) as process:
        os.waitpid(process.pid, os.WUNTRACED)
        own_broker.pause()
        process.send_signal(signal.SIGCONT)
        assert "may have taken effect" in interrupt(process)


def test_exit_flushes_and_is_silent_with_everything_left_open(broker, client, topic):
    code = """
        client.subscribe(topic, lambda record: None, group="g")
        producer = client.producer(topic)
        for number in range(5000):
            producer.send(str(number))
    """
    with python(broker, topic, code) as process:
        assert finish(process) == ("", 0)
    assert stored(client, topic) == list(range(5000))


def test_a_forked_child_gets_an_error_and_can_connect_again(broker, client, topic):
    code = """
        with client, client.producer(topic) as producer, client.consumer(topic, group="g") as consumer:
            if os.fork() == 0:
                for call in (lambda: producer.send("0"), consumer.poll, client.admin.list_topics):
                    try:
                        call()
                    except malachi.ClosedError as error:
                        print(error.code)
                malachi.connect(address).producer(topic).send("1")
                sys.exit()
            assert os.wait()[1] == 0 and consumer.poll().value == b"1"
            producer.send("2")
            consumer.commit()
    """
    with python(broker, topic, code) as process:
        assert finish(process) == ("forked\n" * 3, 0)
    assert stored(client, topic) == [1, 2]


def test_closing_releases_threads_and_descriptors(broker, topic):
    def usage():
        return threading.active_count() + len(os.listdir("/proc/self/fd"))

    before, closed = usage(), []
    for number in range(10):
        with broker.connect() as client:
            fill(client, topic, [number])
            closed += [client, client.producer(topic), client.consumer(topic, group="g")]
    until(lambda: usage() <= before)
