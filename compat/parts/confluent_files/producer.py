"""Commits records and the offsets of several groups until it is killed. The argument names the brokers."""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition

groups = [Consumer({"group.id": f"g{it}"}).consumer_group_metadata() for it in range(4)]
producer = Producer({"bootstrap.servers": sys.argv[1], "transactional.id": "x"})
producer.init_transactions()
while True:
    producer.begin_transaction()
    for partition in range(3):
        producer.produce("t", "value", partition=partition)
    producer.flush()
    for group in groups:
        producer.send_offsets_to_transaction([TopicPartition("t", 0, 1)], group)
    producer.commit_transaction()
    print("committed", flush=True)
    producer.poll(0.2)
