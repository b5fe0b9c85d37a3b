"""Apache Kafka's `kafka-reassign-partitions` moves partitions, from the first plan to the rollback."""

from __future__ import annotations

import json
import os
import subprocess
import time

import pytest
from kafka_support import new_name
from platform_support import PATIENCE_S, java

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(900)]

SLOW, FASTER, FAST = 2_000, 3_000, 100_000_000
"""Bytes per second. The slow ones need over half an hour."""


def test_a_throttled_move_from_the_plan_to_the_rollback(cluster, own, tmp_path):
    topic, plan = new_name("moving"), tmp_path / "plan.json"

    def run(tool, *arguments, status=0):
        command = [*java(), f"org.apache.kafka.tools.{tool}", "--bootstrap-server", cluster.kafka_bootstrap]
        done = subprocess.run([*command, *arguments], capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def reassign(*arguments, status=0):
        return run("reassign.ReassignPartitionsCommand", *arguments, status=status)

    def with_plan(*arguments, status=0):
        return reassign("--reassignment-json-file", str(plan), *map(str, arguments), status=status)

    def wait_for(throttles, replicas):
        """Another broker may respond than the one that the tool used."""
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            (partition,) = own.admin.describe_topic(topic).partitions
            found = [move.throttle_bytes_per_second for move in own.admin.list_moves([topic])], partition.replicas
            if found == (throttles, replicas):
                return
            assert time.monotonic() < deadline_s, found
            time.sleep(0.1)

    own.admin.create_topic(topic, assignments=[[0]])
    values = [os.urandom(100_000) for _ in range(80)]
    with own.producer() as producer:
        producer.send_many(topic, values)
    plan.write_text(json.dumps({"version": 1, "topics": [{"topic": topic}]}))
    plan.write_text(reassign("--generate", "--topics-to-move-json-file", str(plan), "--broker-list", "1").split()[-1])

    started = with_plan("--execute", "--throttle", SLOW, "--disallow-replication-factor-change")
    rollback = next(line for line in started.splitlines() if line.startswith("{"))
    wait_for([SLOW], (0, 1))
    assert f"{topic}-0: replicas: 1,0. adding: 1. removing: 0." in reassign("--list")
    assert "Adding Replicas: 1\tRemoving Replicas: 0" in run("TopicCommand", "--describe", "--topic", topic)
    assert "still in progress" in with_plan("--verify")
    assert "Successfully cancelled" in with_plan("--cancel")
    wait_for([], (0,))

    with_plan("--execute", "--throttle", SLOW)
    with_plan("--execute", "--additional", "--throttle", FASTER)
    wait_for([FASTER], (0, 1))
    rates = f"leader.replication.throttled.rate={FAST},follower.replication.throttled.rate={FAST}"
    for broker_id in "01":
        run("ConfigCommand", "--alter", "--entity-type", "brokers", "--entity-name", broker_id, "--add-config", rates)
    wait_for([], (1,))
    assert "is completed" in with_plan("--verify")
    assert own.admin.describe_config(topic)["follower.replication.throttled.replicas"].is_default
    assert "throttled" not in run("ConfigCommand", "--describe", "--entity-type", "brokers")

    plan.write_text(rollback)  # it names the log directory
    with_plan("--execute")
    wait_for([], (0,))
    assert "completed successfully" in with_plan("--verify")
    with own.consumer(topic, start="earliest", until="end") as consumer:
        assert [record.value for record in consumer] == values

    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [0, 1]}]}))
    assert "from 1 to 2" in with_plan("--execute", "--disallow-replication-factor-change", status=1)
