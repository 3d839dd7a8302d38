import typing
from datetime import timedelta

import pytest

import malachi
from brokers import fill, stored, until
from malachi import results


def check_keys(value, shape):
    """The declared keys must exist, although they come from Rust types that mypy cannot see."""
    if typing.get_origin(shape) is list:
        for item in value:
            check_keys(item, *typing.get_args(shape))
    elif typing.is_typeddict(shape):
        for key, inner in typing.get_type_hints(shape).items():
            check_keys(value[key], inner)
    return value


def test_topics(client):
    admin = client.admin
    with pytest.raises(TypeError, match="timedelta"):
        admin.create_topic("managed", retention=3600)
    admin.create_topic("managed", ranges=3, retention=timedelta(days=7), retention_bytes="off")
    admin.create_topic("managed", ranges=8, exist_ok=True)
    with pytest.raises(malachi.AlreadyExistsError, match='topic "managed"'):
        admin.create_topic("managed")
    topic = check_keys(admin.describe_topic("managed"), results.Topic)
    assert topic["active_ranges"] == 3
    halves = admin.split_range("managed", topic["range_list"][-1]["range"])
    merged = admin.merge_ranges("managed", *halves)
    newest = admin.describe_topic("managed")["range_list"][-1]
    assert (newest["range"], newest["parents"]) == (merged, list(halves))
    assert admin.list_topics("manage") == ["managed"]
    admin.delete_topic("managed")
    assert admin.list_topics("manage") == []
    admin.undelete_topic("managed")
    admin.delete_topic("managed")
    admin.undelete_topic("managed", force=True)
    admin.delete_topic("managed", purge=True)


def test_topic_kinds_and_settings(client, topic):
    admin = client.admin
    for pinned in [True, False]:
        admin.alter_topic(topic, pinned=pinned)
        assert bool(admin.describe_topic(topic)["pin"]) == pinned
    admin.alter_topic(topic, partitions=2)
    assert admin.describe_topic(topic)["kind"] == "fixed"
    admin.create_topic("fixed", partitions=3, settings={"segment.ms": "5000", "flush.ms": "1"})
    admin.alter_topic("fixed", partitions=5, settings={"flush.ms": None})
    fixed = admin.describe_topic("fixed")
    assert (fixed["kind"], fixed["partitions"], fixed["settings"]) == ("fixed", 5, {"segment.ms": "5000"})


def test_groups(client, topic):
    admin = client.admin
    fill(client, topic, range(5))
    with client.consumer(topic, group="g", member="m", batch_records=1) as consumer:
        consumer.poll()
        group = check_keys(admin.describe_group(topic, "g"), results.Group)
        assert (group["lag"], group["members"][0]["member"]) == (5, "m")
        with pytest.raises(malachi.MalachiError, match="group_active"):
            admin.reset_group(topic, "g", "latest")
        consumer.commit()
    until(lambda: not admin.describe_group(topic, "g")["members"])
    assert admin.reset_group(topic, "g", "earliest") == 5
    assert admin.reset_group(topic, "g", "latest", dry_run=True) == 0
    assert admin.describe_group(topic, "g")["lag"] == 5
    [record] = check_keys(admin.next_records(topic, "g"), results.NextRecords)["records"]
    assert [admin.skip_record(topic, "g", record["id"]) for _ in range(2)] == [True, False]
    assert admin.describe_group(topic, "g")["lag"] == 4
    assert admin.list_groups(topic) == ["g"]
    admin.delete_group(topic, "g")
    with pytest.raises(malachi.NotFoundError, match='group "g"'):
        admin.describe_group(topic, "g")


def test_users_and_acls(broker, client, topic):
    admin = client.admin
    admin.create_user("carol", "first-Xk29-qpd")
    admin.change_password("carol", "second-Xk29-qpd")
    admin.grant_acl("carol", "produce", topic)
    assert admin.list_acls("carol") == [results.AclEntry(operation="produce", resource=topic)]
    with broker.connect(user="carol", password="second-Xk29-qpd") as carol:
        fill(carol, topic, [1])
        admin.revoke_acl("carol", "produce", topic)
        with pytest.raises(malachi.PermissionDeniedError):
            fill(carol, topic, [2])
    assert stored(client, topic) == [1]
    admin.delete_user("carol")
    assert "carol" not in [user["username"] for user in check_keys(admin.list_users(), list[results.User])]


def test_the_cluster_id_can_be_pinned(broker, client):
    cluster = check_keys(client.admin.describe_cluster(), results.Cluster)
    malachi.connect(broker.address, cluster_id=cluster["cluster_id"]).close()
    with pytest.raises(malachi.MalachiError, match="wrong_cluster"):
        malachi.connect(broker.address, cluster_id="1" * 32)


def test_both_apis_have_the_same_methods():
    for name in malachi.aio.__all__:
        public = {member for member in dir(getattr(malachi.aio, name)) if not member.startswith("_")}
        assert public - {"admin"} <= set(dir(getattr(malachi, name)))
