"""Cases for metadata, topics and configs."""

from __future__ import annotations

from typing import Any

from differential_session import TIMEOUT_MS, UNKNOWN_ID, Session

TOPIC, BROKER, GROUP = 2, 4, 32
SET, DELETE, APPEND, SUBTRACT = range(4)
VALID_CONFIGS = {
    "cleanup.policy": ("compact", "delete", "compact,delete"),
    "compression.type": ("producer", "uncompressed", "zstd"),
    "delete.retention.ms": ("0", "1000"),
    "max.message.bytes": ("1000", "2000000"),
    "message.timestamp.type": ("CreateTime", "LogAppendTime"),
    "min.compaction.lag.ms": ("0", "5000"),
    "min.insync.replicas": ("1",),
    "retention.bytes": ("-1", "1000000"),
    "retention.ms": ("-1", "86400000"),
    "segment.bytes": ("1048576", "100000000"),
    "segment.ms": ("60000",),
    "unclean.leader.election.enable": ("true", "false"),
}
ODD_CONFIGS = {
    "unknown config": ("no.such.config", "1"),
    "config without a value": ("retention.ms", None),
    "config that is not a number": ("retention.ms", "soon"),
    "config below its range": ("retention.ms", "-2"),
    "number with spaces": ("retention.ms", " 1000 "),
    "boolean in capitals": ("unclean.leader.election.enable", "TRUE"),
    "list with spaces": ("cleanup.policy", "compact, delete"),
    "empty cleanup.policy": ("cleanup.policy", ""),
    "unknown cleanup.policy": ("cleanup.policy", "shred"),
    "max.message.bytes above 8 MiB": ("max.message.bytes", "20000000"),
    "segment.bytes below 1 MiB": ("segment.bytes", "100000"),
    "min.insync.replicas of 0": ("min.insync.replicas", "0"),
    "min.insync.replicas above the replica count": ("min.insync.replicas", "2"),
    "config without effect": ("segment.jitter.ms", "5"),
}


def metadata(session: Session) -> None:
    topic = session.topic(session.random.randint(1, 4))

    def ask(situation: str, *names: str, **fields: Any) -> None:
        fields = {"topics": [{"name": name} for name in names], "allow_auto_topic_creation": False, **fields}
        session.compare("Metadata", situation, **fields)

    ask("existing topic", topic)
    ask("topic named twice", topic, topic)
    ask("no topics", since=1)
    ask("unknown topic", session.new_name(), topic, since=4)
    ask("automatic creation", session.new_name(), allow_auto_topic_creation=True)
    invalid = session.random.choice(("a b", "", "..", "x" * 250, "é"))
    ask("invalid name", invalid, since=4)
    ask("invalid name with automatic creation", invalid, allow_auto_topic_creation=True)
    ask("by ID", topics=[{**session.named(topic), "name": None}], since=12)
    ask("unknown ID", topics=[{"topic_id": UNKNOWN_ID, "name": None}], since=12)
    ask("topic operations", topic, include_topic_authorized_operations=True, since=8)
    ask("cluster operations", topic, include_cluster_authorized_operations=True, since=8, until=10)


def created_topics(session: Session) -> None:
    existing, random = session.topic(), session.random

    def create(situation: str, count: int = 1, **given: Any) -> None:
        options = {key: given.pop(key) for key in ("since", "until", "validate_only") if key in given}
        topic = {"name": session.new_name(), "num_partitions": 1, "replication_factor": 1, **given}
        # From version 5 the response lists all configs; `described_configs` compares those.
        ignored = "configs topic_id" if options.get("validate_only") else "configs"
        session.compare(
            "CreateTopics", situation, topics=[topic] * count, timeout_ms=TIMEOUT_MS, ignore=ignored, **options
        )

    unset = {"num_partitions": -1, "replication_factor": -1}
    create("valid topic", num_partitions=random.randint(1, 3))
    create("default counts", since=4, **unset)
    create("validation only", validate_only=True)
    create("existing topic", name=existing, validate_only=random.random() < 0.5)
    create("topic named twice", 2)
    create("invalid name", name=random.choice(("a b", "", ".", "x" * 250, "é")))
    create("name with a dot", name=f"{existing}.x")
    create("name that collides by . and _", name=f"{existing}_x")
    create("invalid partition count", num_partitions=random.choice((0, -2)))
    create("a million partitions", num_partitions=10**6, validate_only=True)
    create("invalid replication factor", replication_factor=random.choice((0, -2)))
    create("more replicas than brokers", replication_factor=2)
    for situation, assignments in {
        "assignments": {0: [0], 1: [0]},
        "assignment to an unknown broker": {0: [9]},
        "assignment with a broker twice": {0: [0, 0]},
        "assignment without brokers": {0: []},
        "assignments with a gap": {0: [0], 2: [0]},
    }.items():
        listed = [{"partition_index": index, "broker_ids": ids} for index, ids in assignments.items()]
        create(situation, assignments=listed, **unset)
    create("assignments and counts", assignments=[{"partition_index": 0, "broker_ids": [0]}])
    for situation, (name, value) in ODD_CONFIGS.items():
        create(situation, configs=[{"name": name, "value": value}], validate_only=True)


def changed_topics(session: Session) -> None:
    topic = session.topic(2)

    def grow(situation: str, count: int, brokers: Any = None, name: str = topic, times: int = 1, **fields: Any) -> None:
        assignments = None if brokers is None else [{"broker_ids": ids} for ids in brokers]
        topics = [{"name": name, "count": count, "assignments": assignments}] * times
        session.compare("CreatePartitions", situation, topics=topics, timeout_ms=TIMEOUT_MS, **fields)

    def delete(situation: str, *names: str, **fields: Any) -> None:
        fields = {"topic_names": list(names), "topics": [{"name": name} for name in names], **fields}
        session.compare("DeleteTopics", situation, timeout_ms=TIMEOUT_MS, **fields)

    grow("no more partitions", session.random.choice((2, 1, 0, -1)))
    grow("unknown topic", 3, name=session.new_name())
    grow("topic named twice", 3, times=2)
    grow("too few assignments", 4, [[0]])
    grow("assignment to an unknown broker", 3, [[9]])
    grow("validation only", 9, validate_only=True)
    grow("more partitions", 3)
    grow("assignments", 4, [[0]])
    session.settle()
    session.compare("Metadata", "after growth", topics=[{"name": topic}])
    delete("unknown topic", session.new_name())
    delete("invalid name", "a b")
    delete("topic named twice", *[session.topic()] * 2)
    delete("unknown ID", topics=[{"name": None, "topic_id": UNKNOWN_ID}], since=6)
    delete("both name and ID", topics=[session.named(topic)], since=6)
    delete("neither name nor ID", topics=[{"name": None}], since=6)
    delete("by ID", topics=[{**session.named(session.topic()), "name": None}], since=6)
    delete("existing topic", topic)
    session.settle()
    session.compare("Metadata", "after deletion", topics=[{"name": topic}], allow_auto_topic_creation=False, since=4)


def _describe(session: Session, situation: str, name: str, keys: Any, kind: int = TOPIC, **fields: Any) -> None:
    resources = [{"resource_type": kind, "resource_name": name, "configuration_keys": keys}]
    session.compare("DescribeConfigs", situation, resources=resources, **fields)


def described_configs(session: Session) -> None:
    topic = session.topic(retention_ms=5_000_000)
    _describe(session, "defaults of a topic", topic, sorted(VALID_CONFIGS))
    _describe(session, "synonyms", topic, ["retention.ms"], include_synonyms=True)
    _describe(session, "config without effect", topic, ["segment.jitter.ms"])
    _describe(session, "unknown config", topic, ["no.such.config"])
    _describe(session, "unknown topic", session.new_name(), None)
    _describe(session, "invalid topic name", "a b", None)
    _describe(session, "unknown resource type", topic, None, 99)
    _describe(session, "broker", "0", ["num.partitions", "auto.create.topics.enable", "node.id"], BROKER)
    _describe(session, "another broker", "9", None, BROKER)
    _describe(session, "broker ID that is not a number", "x", None, BROKER)
    _describe(session, "share group", session.new_name(), ["share.auto.offset.reset"], GROUP)


def altered_configs(session: Session) -> None:
    topic, random = session.topic(), session.random

    def alter(situation: str, *edits: Any, name: str = topic, kind: int = TOPIC, times: int = 1, **fields: Any) -> None:
        configs = [{"name": key, "config_operation": operation, "value": value} for key, operation, value in edits]
        resources = [{"resource_type": kind, "resource_name": name, "configs": configs}] * times
        session.compare("IncrementalAlterConfigs", situation, resources=resources, **fields)

    def replace(situation: str, configs: Any, name: str = topic) -> None:
        listed = [{"name": key, "value": value} for key, value in configs]
        resources = [{"resource_type": TOPIC, "resource_name": name, "configs": listed}]
        session.compare("AlterConfigs", situation, resources=resources)

    def some_configs() -> list[tuple[str, str]]:
        return [(key, random.choice(VALID_CONFIGS[key])) for key in random.sample(sorted(VALID_CONFIGS), 4)]

    def check(keys: list[str]) -> None:
        session.settle()
        _describe(session, "changed configs", topic, keys)

    retention = ("retention.ms", SET, "7000000")
    alter("append", ("cleanup.policy", APPEND, "compact"), retention)
    check(["cleanup.policy", "retention.ms"])
    alter("subtract and delete", ("cleanup.policy", SUBTRACT, "delete"), ("retention.ms", DELETE, None))
    alter("validation only", retention, validate_only=True)
    check(["cleanup.policy", "retention.ms"])
    chosen = some_configs()
    alter("valid configs", *((key, SET, value) for key, value in chosen))
    check([key for key, _ in chosen])
    replace("valid configs", chosen := some_configs())
    check(sorted({"retention.ms", *dict(chosen)}))
    replace("unknown topic", chosen, session.new_name())
    replace("config named twice", [("retention.ms", "1")] * 2)
    for situation in ("unknown config", "config without a value", "config that is not a number"):
        key, value = ODD_CONFIGS[situation]
        alter(situation, (key, SET, value))
        replace(situation, [(key, value)])
    alter("no configs")
    alter("unknown topic", retention, name=session.new_name())
    alter("unknown resource type", retention, kind=99)
    alter("unknown operation", ("retention.ms", 9, "1"))
    alter("config named twice", retention, retention)
    alter("resource named twice", retention, times=2)
    alter("append to a number", ("retention.ms", APPEND, "1"))
    alter("deletion of an unknown config", ("no.such.config", DELETE, None))
    alter("broker", ("log.retention.ms", SET, "7000000"), name="0", kind=BROKER, validate_only=True)
    alter("share group", ("share.auto.offset.reset", SET, "earliest"), name=session.new_name(), kind=GROUP)


def reassignments(session: Session) -> None:
    topic = session.topic(2)

    def alter(situation: str, *targets: tuple[int, list[int] | None], name: str = topic, **fields: Any) -> None:
        partitions = [{"partition_index": index, "replicas": replicas} for index, replicas in targets]
        topics = [{"name": name, "partitions": partitions}]
        session.compare("AlterPartitionReassignments", situation, topics=topics, timeout_ms=TIMEOUT_MS, **fields)

    alter("same replicas", (0, [0]), (1, [0]))
    alter("unknown topic", (0, [0]), name=session.new_name())
    alter("unknown partition", (session.random.choice((2, -1)), [0]), (0, [0]))
    alter("unknown broker", (0, [0, session.random.choice((7, -1))]))
    alter("broker named twice", (0, [0, 0]))
    alter("no replicas", (0, []))
    alter("cancellation without a move", (0, None))
    alter("partition named twice", (0, [0]), (0, [0]))
    alter("same replication factor", (0, [0]), allow_replication_factor_change=False, since=1)
    for situation, topics in {
        "all topics": None,
        "partition without a move": [{"name": topic, "partition_indexes": [0, 9]}],
        "unknown topic": [{"name": session.new_name(), "partition_indexes": [0]}],
    }.items():
        session.compare("ListPartitionReassignments", situation, topics=topics, timeout_ms=TIMEOUT_MS)
    own = session.call("DescribeLogDirs", 4, topics=None)["results"][0]["log_dir"]
    for situation, (path, index) in {
        "own directory": (own, 0),
        "unknown directory": ("/no/such/directory", 0),
        "unknown partition": (own, 9),
    }.items():
        dirs = [{"path": path, "topics": [{"name": topic, "partitions": [index]}]}]
        session.compare("AlterReplicaLogDirs", situation, dirs=dirs)
    session.compare("UnregisterBroker", "unknown broker", broker_id=7)
    for situation, value in {"throttled replicas": "0:0,1:0", "malformed throttled replicas": "0"}.items():
        configs = [{"name": "leader.replication.throttled.replicas", "config_operation": SET, "value": value}]
        resource = {"resource_type": TOPIC, "resource_name": topic, "configs": configs}
        session.compare("IncrementalAlterConfigs", situation, resources=[resource])


CASES = (metadata, created_topics, changed_topics, described_configs, altered_configs, reassignments)
