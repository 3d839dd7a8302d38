from contextlib import ExitStack

from brokers import Broker, fill, numbers, stored, until


def test_killing_the_primary_loses_duplicates_and_reorders_nothing(tmp_path_factory):
    with ExitStack() as stack:
        nodes = {name: stack.enter_context(Broker(tmp_path_factory.mktemp(name))) for name in "abc"}
        seeds = ",".join(f"{name}@127.0.0.1:{node.ports['PEER_PORT']}" for name, node in nodes.items())
        for name, node in nodes.items():
            node.start(NODE_NAME=name, SEED_NODES=seeds, PEER_ADDRESS="127.0.0.1", CLUSTER_SECRET="5f" * 32)
        for node in nodes.values():
            first = stack.enter_context(node.connect())
            until(lambda admin=first.admin: is_formed(admin.describe_cluster()))
        until(lambda: first.admin.create_topic("t", exist_ok=True) is None)
        fill(first, "t", [0])
        primary = until(lambda: first.admin.describe_topic("t")["range_list"][0]["primary"])
        names = {node["id"]: node["name"][0] for node in until(first.admin.describe_cluster)["nodes"]}
        victim = nodes[names[primary]]

        # The client is given only the node that dies, and has to discover the others.
        client, received, events = stack.enter_context(victim.connect()), [], []
        client.subscribe("t", received.append, group="g", on_event=events.append)
        until(lambda: received)
        reader = stack.enter_context(victim.connect())
        with client.producer("t", buffer_bytes=100_000) as producer:
            for number in range(1, 6000):
                producer.send(str(number))
                if number == 3000:
                    victim.kill()
                    assert reader.fetch_record("t", received[0].id) == received[0]
        until(lambda: len(set(numbers(received))) == 6000)
        assert list(dict.fromkeys(numbers(received))) == list(range(6000))
        assert {"reconnecting", "reconnected"} <= {event.kind for event in events}
        assert stored(client, "t") == list(range(6000))


def is_formed(cluster):
    serving = [node for node in cluster["nodes"] if node["health"] == "alive" and node["vnodes"]]
    return len(serving) == len(cluster["raft_group"]["members"]) == 3 and not cluster["degraded"]
