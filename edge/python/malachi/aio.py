"""The asyncio API. Records, events, `Tls` and the exceptions are in `malachi`.

>>> async with malachi.aio.connect() as client, client.consumer("orders", group="billing") as consumer:
...     async for record in consumer:
...         print(record.value)
"""

from ._admin import Admin
from ._client import Client, connect
from ._consumer import Consumer, Subscription
from ._producer import Delivery, Producer

__all__ = ["Admin", "Client", "Consumer", "Delivery", "Producer", "Subscription", "connect"]
