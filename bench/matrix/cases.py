"""The rows, columns and inputs of the matrix."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

INTERFACES = {
    "python": "Python",
    "blocking": "Python, blocking",
    "go": "Go",
    "typescript": "TypeScript",
    "java": "Java",
    "cli": "Command line",
    "kafka": "Kafka",
    "amqp": "AMQP",
    "mqtt": "MQTT",
    "sqs": "SQS",
}
CLIENTS = ("python", "blocking", "go", "typescript", "java", "kafka")
TOPIC_INTERFACES = (*CLIENTS, "cli")
QUEUE_INTERFACES = ("amqp", "mqtt", "sqs")
SEGMENTS = {"segment.bytes": str(4 << 20)}
TOPICS = {
    "plain": {},
    "compacted": {**SEGMENTS, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"},
    "tiered": {**SEGMENTS, "remote.storage.enable": "true", "local.retention.bytes": "0", "retention.ms": "-1"},
}
"""The settings of the topics that are filled once, and read by many cells."""


class Row(NamedTuple):
    """An action of the generators. `share` limits its records, relative to those of the input."""

    label: str
    action: str
    interfaces: Sequence[str]
    share: float = 1
    topic: str = ""
    """One of `TOPICS`. Without it, the action writes to a new topic or queue."""
    has_group: bool = False
    callers: int = 1
    delay_ms: int = 0


ROWS = {
    "write": Row("Write", "write", [*INTERFACES], 3),
    "write-many": Row("Write with `send_many`", "write_many", ["python", "blocking"], 3),
    "call": Row("Write one at a time", "call", [*CLIENTS, *QUEUE_INTERFACES], 0.2),
    "read": Row("Read", "read", TOPIC_INTERFACES, topic="plain"),
    "group": Row("Read in a group", "read", TOPIC_INTERFACES, topic="plain", has_group=True),
    "queue": Row("Work on a queue", "work", [*INTERFACES], topic="plain", has_group=True),
    "transaction": Row("Transactions, 1 caller", "transact", [*CLIENTS, "amqp"], 0.2),
    "transactions": Row("Transactions, 20 callers", "transact", [*CLIENTS, "amqp"], 0.3, callers=20),
    "delay": Row("Delay", "write", [name for name in INTERFACES if name not in ("kafka", "mqtt")], 0.1, delay_ms=1000),
    "compacted": Row("Read compacted", "read", TOPIC_INTERFACES, 0.4, "compacted"),
    "tiered": Row("Read tiered", "read", TOPIC_INTERFACES, 0.6, "tiered"),
    "backup": Row("Back up", "backup", ["cli"], topic="plain"),
    "restore": Row("Restore", "restore", ["cli"], topic="plain"),
    "import": Row("Import JSON", "import", ["cli"]),
    "export": Row("Export JSON", "export", ["cli"], topic="plain"),
}


class Input(NamedTuple):
    """Orders in JSON. `items` is the range of their numbers of items."""

    items: tuple[int, int]
    records: int

    def write(self, path: Path) -> int:
        """Write 500 different values, and return their mean size."""
        random = Random(0)
        path.write_text("".join(json.dumps(_order(random, random.randint(*self.items))) + "\n" for _ in range(500)))
        return path.stat().st_size // 500


def _order(random: Random, item_count: int) -> dict[str, object]:
    items = [
        {"sku": random.randbytes(5).hex(), "count": random.randint(1, 9), "cents": random.randrange(100_000)}
        for _ in range(item_count)
    ]
    return {"id": random.randbytes(16).hex(), "city": random.choice(["Lima", "Oslo", "Pune", "Accra"]), "items": items}


INPUTS = {"small": Input((1, 6), 400_000), "large": Input((200, 480), 10_000)}
"""About 240 B and 17 KB. Ten large values fit into one request to ElasticMQ."""


class Run(NamedTuple):
    """One table of the matrix."""

    input: str
    is_secure: bool = False


RUNS = {"small": Run("small"), "large": Run("large"), "secure": Run("small", is_secure=True)}
