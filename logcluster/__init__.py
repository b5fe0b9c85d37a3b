"""logcluster: a distributed, replicated commit log and queue.

```python
import logcluster

async with logcluster.connect("127.0.0.1:7070") as client:
    ...
```

This package exports the asynchronous client, its result types and all errors. Each name is imported on first use, so
`import logcluster` is fast and loads no server code.

- `logcluster.sync` is the blocking client.
- `logcluster.testing` starts clusters for tests.
- `logcluster.tracing` links the processing of records to OpenTelemetry traces.
"""

from __future__ import annotations

import importlib
import os
from typing import TYPE_CHECKING, Any

if os.environ.get("LOGCLUSTER_PURE", "0") not in ("", "0"):
    # Sources instead of the compiled modules beside them, if this build has any.
    importlib.import_module("logcluster.runtime.sources").prefer_sources("logcluster")

if TYPE_CHECKING:
    from logcluster import sync as sync, testing as testing, tracing as tracing
    from logcluster.client.admin.cluster import Admin as Admin
    from logcluster.client.admin.groups import GroupAdmin as GroupAdmin
    from logcluster.client.admin.queues import QueueAdmin as QueueAdmin
    from logcluster.client.admin.rights import (
        AclDecision as AclDecision,
        CallerFacts as CallerFacts,
        UserFacts as UserFacts,
    )
    from logcluster.client.admin.schedules import ScheduleAdmin as ScheduleAdmin
    from logcluster.client.admin.transactions import TransactionAdmin as TransactionAdmin
    from logcluster.client.client import Client as Client, connect as connect
    from logcluster.client.consumer import Consumer as Consumer
    from logcluster.client.dead_letters import DeadLetters as DeadLetters
    from logcluster.client.futures import RecordFuture as RecordFuture
    from logcluster.client.group.consumer import GroupConsumer as GroupConsumer
    from logcluster.client.group.failures import FailedRecord as FailedRecord
    from logcluster.client.producer import Producer as Producer
    from logcluster.client.queue.delivery import Delivery as Delivery
    from logcluster.client.queue.queue import Queue as Queue
    from logcluster.client.record_columns import RecordColumns as RecordColumns
    from logcluster.client.records import (
        ConsumerRecord as ConsumerRecord,
        RecordAck as RecordAck,
        RecordsLost as RecordsLost,
        ScheduleAck as ScheduleAck,
        Timestamp as Timestamp,
    )
    from logcluster.client.transactions.check_back import CheckBack as CheckBack
    from logcluster.client.transactions.prepared import PreparedTransaction as PreparedTransaction
    from logcluster.client.transactions.transaction import Transaction as Transaction
    from logcluster.model.errors import *  # noqa: F403
    from logcluster.model.ids import TopicPartition as TopicPartition
    from logcluster.model.rights import (
        Acl as Acl,
        AclOperation as AclOperation,
        PatternType as PatternType,
        Permission as Permission,
        QuotaKey as QuotaKey,
        ResourceType as ResourceType,
    )
    from logcluster.model.tls import Tls as Tls

__version__ = "0.3.0"

_NAMES = {
    "Acl": "logcluster.model.rights",
    "AclDecision": "logcluster.client.admin.rights",
    "AclOperation": "logcluster.model.rights",
    "Admin": "logcluster.client.admin.cluster",
    "CallerFacts": "logcluster.client.admin.rights",
    "CheckBack": "logcluster.client.transactions.check_back",
    "Client": "logcluster.client.client",
    "Consumer": "logcluster.client.consumer",
    "ConsumerRecord": "logcluster.client.records",
    "DeadLetters": "logcluster.client.dead_letters",
    "Delivery": "logcluster.client.queue.delivery",
    "FailedRecord": "logcluster.client.group.failures",
    "GroupAdmin": "logcluster.client.admin.groups",
    "GroupConsumer": "logcluster.client.group.consumer",
    "PatternType": "logcluster.model.rights",
    "Permission": "logcluster.model.rights",
    "PreparedTransaction": "logcluster.client.transactions.prepared",
    "Producer": "logcluster.client.producer",
    "Queue": "logcluster.client.queue.queue",
    "QueueAdmin": "logcluster.client.admin.queues",
    "QuotaKey": "logcluster.model.rights",
    "RecordAck": "logcluster.client.records",
    "RecordColumns": "logcluster.client.record_columns",
    "RecordFuture": "logcluster.client.futures",
    "RecordsLost": "logcluster.client.records",
    "ResourceType": "logcluster.model.rights",
    "ScheduleAck": "logcluster.client.records",
    "ScheduleAdmin": "logcluster.client.admin.schedules",
    "Timestamp": "logcluster.client.records",
    "Tls": "logcluster.model.tls",
    "TopicPartition": "logcluster.model.ids",
    "Transaction": "logcluster.client.transactions.transaction",
    "TransactionAdmin": "logcluster.client.admin.transactions",
    "UserFacts": "logcluster.client.admin.rights",
    "connect": "logcluster.client.client",
}
_SUBMODULES = ("sync", "testing", "tracing")


def __getattr__(name: str) -> Any:
    if name in _SUBMODULES:
        return importlib.import_module(f"logcluster.{name}")
    module_name = _NAMES.get(name)
    value = _error_type(name) if module_name is None else getattr(importlib.import_module(module_name), name)
    globals()[name] = value
    return value


def _error_type(name: str) -> type[Exception]:
    """A class of the error tree."""
    if name[:1].isupper():
        errors = importlib.import_module("logcluster.model.errors")
        value = getattr(errors, name, None)
        if isinstance(value, type) and issubclass(value, errors.LogClusterError):
            return value
    raise AttributeError(f"module 'logcluster' has no attribute {name!r}")


def __dir__() -> list[str]:
    errors = importlib.import_module("logcluster.model.errors")
    names = [
        name for name, value in vars(errors).items() if isinstance(value, type) and value.__module__ == errors.__name__
    ]
    return sorted([*globals(), *_NAMES, *_SUBMODULES, *names])
