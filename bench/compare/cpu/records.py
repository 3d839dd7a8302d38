"""The JSON records that kcat writes, and the check of what it reads. A record's key is its number."""

import functools
import json
import random
from collections.abc import Iterable

from part import require

VALUE_BYTES = 450
# Values repeat after this many records, which is too rare to help a batch's compression.
DISTINCT = 20_011


@functools.cache
def values() -> list[bytes]:
    draw = random.Random(1)
    words = ["".join(draw.choices("etaoinshrdlucmfp", k=draw.randint(4, 9))) for _ in range(300)]
    made = []
    for number in range(DISTINCT):
        event = {
            "event_id": draw.randbytes(16).hex(),
            "timestamp": 1_800_000_000_000 + number * 7,
            "user_id": draw.randrange(1_000_000),
            "event_type": draw.choice(["page_view", "click", "add_to_cart", "purchase"]),
            "path": "/shop/catalogue/products/" + "/".join(draw.choices(words, k=3)),
            "user_agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko)",
            "amount": draw.randrange(100_000) / 100,
            "note": " ".join(draw.choices(words, k=40)),
        }
        made.append(json.dumps(event).encode()[: VALUE_BYTES - 2] + b'"}')
    return made


def lines(count: int) -> Iterable[bytes]:
    return (b"%d|%s\n" % (key, values()[key % DISTINCT]) for key in range(count))


def verify(output: Iterable[bytes], count: int, has_values: bool) -> None:
    """Requires each record once, in its partition's order. A line is `partition|key|value`."""
    seen = bytearray(count)
    latest = {}
    for line in output:
        partition, digits, value = line[:-1].split(b"|", 2)
        key = int(digits)
        is_next = latest.get(partition, -1) < key < count and not seen[key]
        if not is_next or (has_values and value != values()[key % DISTINCT]):
            raise RuntimeError(f"record {key} is repeated, out of order or corrupt")
        seen[key] = 1
        latest[partition] = key
    require(all(seen), f"{seen.count(0)} of {count} records are missing")
