"""logcluster: a distributed, replicated commit log and queue.

```python
import logcluster

async with logcluster.connect("127.0.0.1:7070") as client:
    ...
```

This package exports the asynchronous client, its result types and all errors. Each name is imported on first use, so
`import logcluster` is fast and loads no server code.

The server is in `node`, `broker` and `core`, and its listeners are in `protocols`.

- `logcluster.codecs` has the interfaces for custom formats of keys and values.
- `logcluster.sync` is the blocking client.
- `logcluster.testing` starts clusters for tests.
- `logcluster.tracing` links the processing of records to OpenTelemetry traces.
- `logcluster.worker` gives the functions that `logcluster worker` runs a shared client and producers.

PYTEST_DONT_REWRITE: this package has a pytest plugin, but no assertions for pytest to rewrite.
"""

from __future__ import annotations

import importlib
import os
from typing import TYPE_CHECKING, Any

if os.environ.get("LOGCLUSTER_PURE", "0") not in ("", "0"):
    # Load the source files even if this build has compiled modules.
    importlib.import_module("logcluster.runtime.sources").prefer_sources("logcluster")

if TYPE_CHECKING:
    from logcluster import codecs as codecs, sync as sync, testing as testing, tracing as tracing, worker as worker
    from logcluster.client.admin.cluster import Admin as Admin
    from logcluster.client.admin.descriptions import (
        ClusterFacts as ClusterFacts,
        ConfigValue as ConfigValue,
        ElectionResult as ElectionResult,
        NodeFeatureLevel as NodeFeatureLevel,
        QuorumFacts as QuorumFacts,
        RemoteLogFacts as RemoteLogFacts,
        RemoteLogProblem as RemoteLogProblem,
        ReplicaFacts as ReplicaFacts,
        UpgradeFacts as UpgradeFacts,
        VoterFacts as VoterFacts,
    )
    from logcluster.client.admin.emptying import EmptiedPartition as EmptiedPartition, EmptiedTopic as EmptiedTopic
    from logcluster.client.admin.group_descriptions import (
        CommittedOffset as CommittedOffset,
        GroupEvent as GroupEvent,
        GroupFacts as GroupFacts,
        GroupListing as GroupListing,
        LastRecords as LastRecords,
        MemberFacts as MemberFacts,
        OffsetChange as OffsetChange,
        Shift as Shift,
    )
    from logcluster.client.admin.group_progress import (
        GroupProgress as GroupProgress,
        PartitionProgress as PartitionProgress,
    )
    from logcluster.client.admin.groups import GroupAdmin as GroupAdmin
    from logcluster.client.admin.lag import PartitionLag as PartitionLag
    from logcluster.client.admin.moves import MoveFacts as MoveFacts
    from logcluster.client.admin.mqtt import (
        MqttAdmin as MqttAdmin,
        MqttSessionPage as MqttSessionPage,
        RetainedPage as RetainedPage,
    )
    from logcluster.client.admin.node_settings import (
        ClusterSettings as ClusterSettings,
        SettingFacts as SettingFacts,
        SettingValue as SettingValue,
    )
    from logcluster.client.admin.queue_descriptions import (
        QueuedRecord as QueuedRecord,
        QueueFacts as QueueFacts,
        QueueListing as QueueListing,
        QueuePartitionFacts as QueuePartitionFacts,
        QueueSessionFacts as QueueSessionFacts,
    )
    from logcluster.client.admin.queue_directory import QueueDirectory as QueueDirectory
    from logcluster.client.admin.queues import QueueAdmin as QueueAdmin
    from logcluster.client.admin.rights import (
        AccessKeyFacts as AccessKeyFacts,
        AclDecision as AclDecision,
        CallerFacts as CallerFacts,
        UserFacts as UserFacts,
    )
    from logcluster.client.admin.routing import (
        ConnectionListing as ConnectionListing,
        DefinitionListing as DefinitionListing,
        RoutingAdmin as RoutingAdmin,
    )
    from logcluster.client.admin.schedules import (
        ScheduleAdmin as ScheduleAdmin,
        ScheduleListing as ScheduleListing,
        SchedulePage as SchedulePage,
    )
    from logcluster.client.admin.transactions import (
        TransactionAdmin as TransactionAdmin,
        TransactionFacts as TransactionFacts,
        TransactionListing as TransactionListing,
        TransactionQueue as TransactionQueue,
    )
    from logcluster.client.client import Client as Client, connect as connect
    from logcluster.client.consumer import Consumer as Consumer
    from logcluster.client.dead_letters import DeadLetters as DeadLetters
    from logcluster.client.fetching.stored_batches import (
        FetchedBatches as FetchedBatches,
        OffsetRange as OffsetRange,
        StoredBatch as StoredBatch,
    )
    from logcluster.client.fetching.topic_reader import TopicReader as TopicReader
    from logcluster.client.futures import RecordFuture as RecordFuture, SentRecords as SentRecords
    from logcluster.client.group.consumer import GroupConsumer as GroupConsumer
    from logcluster.client.group.failures import FailedRecord as FailedRecord
    from logcluster.client.group.options import ConsumerGroupOptions as ConsumerGroupOptions
    from logcluster.client.metadata_cache import (
        BrokerFacts as BrokerFacts,
        PartitionFacts as PartitionFacts,
        TopicFacts as TopicFacts,
    )
    from logcluster.client.producer import Producer as Producer
    from logcluster.client.queue.delivery import Delivery as Delivery
    from logcluster.client.queue.queue import Queue as Queue
    from logcluster.client.queue.receipts import LeasedRecord as LeasedRecord, Leases as Leases
    from logcluster.client.record_columns import RecordColumns as RecordColumns
    from logcluster.client.records import (
        ConsumerRecord as ConsumerRecord,
        RecordAck as RecordAck,
        RecordsLost as RecordsLost,
        ScheduleAck as ScheduleAck,
        Timestamp as Timestamp,
    )
    from logcluster.client.redrive.values import (
        DeadLetter as DeadLetter,
        DeadLetterListing as DeadLetterListing,
        DeadLetterReceipt as DeadLetterReceipt,
        DeadLetterSelection as DeadLetterSelection,
    )
    from logcluster.client.resumable import Resumable as Resumable
    from logcluster.client.schedules.recurring import (
        RecurringSchedule as RecurringSchedule,
        ScheduleRecord as ScheduleRecord,
    )
    from logcluster.client.transactions.check_back import CheckBack as CheckBack
    from logcluster.client.transactions.prepared import (
        PreparedFacts as PreparedFacts,
        PreparedTransaction as PreparedTransaction,
    )
    from logcluster.client.transactions.transaction import Transaction as Transaction
    from logcluster.core.message.properties import MessageProperties as MessageProperties
    from logcluster.core.mqtt.descriptions import (
        MqttSession as MqttSession,
        MqttSubscription as MqttSubscription,
        RetainedMessage as RetainedMessage,
    )
    from logcluster.model.balance import (
        BalancePlan as BalancePlan,
        BalanceStatus as BalanceStatus,
        BlockCause as BlockCause,
        BlockedPartition as BlockedPartition,
        BrokerLoad as BrokerLoad,
        DecommissionStatus as DecommissionStatus,
    )
    from logcluster.model.errors import *  # noqa: F403
    from logcluster.model.external import ExternalAddress as ExternalAddress
    from logcluster.model.ids import Endpoint as Endpoint, TopicPartition as TopicPartition
    from logcluster.model.moves import MoveOrigin as MoveOrigin, PartitionMove as PartitionMove
    from logcluster.model.queue_names import QueueName as QueueName
    from logcluster.model.queues import LongDelivery as LongDelivery, QueueStall as QueueStall
    from logcluster.model.rights import (
        Acl as Acl,
        AclOperation as AclOperation,
        NewAccessKey as NewAccessKey,
        PatternType as PatternType,
        Permission as Permission,
        QuotaKey as QuotaKey,
        ResourceType as ResourceType,
    )
    from logcluster.model.routing.entries import (
        AppliedPolicy as AppliedPolicy,
        Binding as Binding,
        ConnectionDescription as ConnectionDescription,
        Definitions as Definitions,
        Exchange as Exchange,
        FetchedMessage as FetchedMessage,
        NamedQueue as NamedQueue,
        Owner as Owner,
        Policy as Policy,
        QueueCounts as QueueCounts,
        QueueOptions as QueueOptions,
        QueueTotals as QueueTotals,
    )
    from logcluster.model.tls import Tls as Tls
    from logcluster.record.dead_letters import LetterHistory as LetterHistory

__version__ = "0.15.0"

_NAMES = {
    "AccessKeyFacts": "logcluster.client.admin.rights",
    "Acl": "logcluster.model.rights",
    "AclDecision": "logcluster.client.admin.rights",
    "AclOperation": "logcluster.model.rights",
    "Admin": "logcluster.client.admin.cluster",
    "AppliedPolicy": "logcluster.model.routing.entries",
    "BalancePlan": "logcluster.model.balance",
    "BalanceStatus": "logcluster.model.balance",
    "Binding": "logcluster.model.routing.entries",
    "BlockCause": "logcluster.model.balance",
    "BlockedPartition": "logcluster.model.balance",
    "BrokerFacts": "logcluster.client.metadata_cache",
    "BrokerLoad": "logcluster.model.balance",
    "CallerFacts": "logcluster.client.admin.rights",
    "CheckBack": "logcluster.client.transactions.check_back",
    "Client": "logcluster.client.client",
    "ClusterFacts": "logcluster.client.admin.descriptions",
    "ClusterSettings": "logcluster.client.admin.node_settings",
    "CommittedOffset": "logcluster.client.admin.group_descriptions",
    "ConfigValue": "logcluster.client.admin.descriptions",
    "FetchedMessage": "logcluster.model.routing.entries",
    "QueueTotals": "logcluster.model.routing.entries",
    "ConnectionDescription": "logcluster.model.routing.entries",
    "ConnectionListing": "logcluster.client.admin.routing",
    "Consumer": "logcluster.client.consumer",
    "ConsumerGroupOptions": "logcluster.client.group.options",
    "ConsumerRecord": "logcluster.client.records",
    "DeadLetter": "logcluster.client.redrive.values",
    "DeadLetterListing": "logcluster.client.redrive.values",
    "DeadLetterReceipt": "logcluster.client.redrive.values",
    "DeadLetterSelection": "logcluster.client.redrive.values",
    "DeadLetters": "logcluster.client.dead_letters",
    "DecommissionStatus": "logcluster.model.balance",
    "DefinitionListing": "logcluster.client.admin.routing",
    "Definitions": "logcluster.model.routing.entries",
    "Delivery": "logcluster.client.queue.delivery",
    "ElectionResult": "logcluster.client.admin.descriptions",
    "EmptiedPartition": "logcluster.client.admin.emptying",
    "EmptiedTopic": "logcluster.client.admin.emptying",
    "Endpoint": "logcluster.model.ids",
    "Exchange": "logcluster.model.routing.entries",
    "ExternalAddress": "logcluster.model.external",
    "FailedRecord": "logcluster.client.group.failures",
    "FetchedBatches": "logcluster.client.fetching.stored_batches",
    "GroupAdmin": "logcluster.client.admin.groups",
    "GroupConsumer": "logcluster.client.group.consumer",
    "GroupEvent": "logcluster.client.admin.group_descriptions",
    "GroupFacts": "logcluster.client.admin.group_descriptions",
    "GroupListing": "logcluster.client.admin.group_descriptions",
    "GroupProgress": "logcluster.client.admin.group_progress",
    "LastRecords": "logcluster.client.admin.group_descriptions",
    "LeasedRecord": "logcluster.client.queue.receipts",
    "Leases": "logcluster.client.queue.receipts",
    "LetterHistory": "logcluster.record.dead_letters",
    "MemberFacts": "logcluster.client.admin.group_descriptions",
    "MessageProperties": "logcluster.core.message.properties",
    "MoveFacts": "logcluster.client.admin.moves",
    "MoveOrigin": "logcluster.model.moves",
    "MqttAdmin": "logcluster.client.admin.mqtt",
    "MqttSession": "logcluster.core.mqtt.descriptions",
    "MqttSessionPage": "logcluster.client.admin.mqtt",
    "MqttSubscription": "logcluster.core.mqtt.descriptions",
    "NamedQueue": "logcluster.model.routing.entries",
    "NewAccessKey": "logcluster.model.rights",
    "NodeFeatureLevel": "logcluster.client.admin.descriptions",
    "OffsetChange": "logcluster.client.admin.group_descriptions",
    "OffsetRange": "logcluster.client.fetching.stored_batches",
    "Owner": "logcluster.model.routing.entries",
    "PartitionFacts": "logcluster.client.metadata_cache",
    "PartitionLag": "logcluster.client.admin.lag",
    "PartitionMove": "logcluster.model.moves",
    "PartitionProgress": "logcluster.client.admin.group_progress",
    "PatternType": "logcluster.model.rights",
    "Permission": "logcluster.model.rights",
    "Policy": "logcluster.model.routing.entries",
    "PreparedFacts": "logcluster.client.transactions.prepared",
    "PreparedTransaction": "logcluster.client.transactions.prepared",
    "Producer": "logcluster.client.producer",
    "Queue": "logcluster.client.queue.queue",
    "QueueAdmin": "logcluster.client.admin.queues",
    "QueueCounts": "logcluster.model.routing.entries",
    "QueueDirectory": "logcluster.client.admin.queue_directory",
    "QueueFacts": "logcluster.client.admin.queue_descriptions",
    "QueueListing": "logcluster.client.admin.queue_descriptions",
    "QueueName": "logcluster.model.queue_names",
    "QueueOptions": "logcluster.model.routing.entries",
    "QueuePartitionFacts": "logcluster.client.admin.queue_descriptions",
    "QueueSessionFacts": "logcluster.client.admin.queue_descriptions",
    "LongDelivery": "logcluster.model.queues",
    "QueueStall": "logcluster.model.queues",
    "QueuedRecord": "logcluster.client.admin.queue_descriptions",
    "QuorumFacts": "logcluster.client.admin.descriptions",
    "QuotaKey": "logcluster.model.rights",
    "RecordAck": "logcluster.client.records",
    "RecordColumns": "logcluster.client.record_columns",
    "RecordFuture": "logcluster.client.futures",
    "RecordsLost": "logcluster.client.records",
    "RemoteLogFacts": "logcluster.client.admin.descriptions",
    "RemoteLogProblem": "logcluster.client.admin.descriptions",
    "ReplicaFacts": "logcluster.client.admin.descriptions",
    "ResourceType": "logcluster.model.rights",
    "Resumable": "logcluster.client.resumable",
    "RecurringSchedule": "logcluster.client.schedules.recurring",
    "RetainedMessage": "logcluster.core.mqtt.descriptions",
    "RetainedPage": "logcluster.client.admin.mqtt",
    "RoutingAdmin": "logcluster.client.admin.routing",
    "ScheduleAck": "logcluster.client.records",
    "ScheduleAdmin": "logcluster.client.admin.schedules",
    "ScheduleListing": "logcluster.client.admin.schedules",
    "SchedulePage": "logcluster.client.admin.schedules",
    "ScheduleRecord": "logcluster.client.schedules.recurring",
    "SentRecords": "logcluster.client.futures",
    "SettingFacts": "logcluster.client.admin.node_settings",
    "SettingValue": "logcluster.client.admin.node_settings",
    "Shift": "logcluster.client.admin.group_descriptions",
    "StoredBatch": "logcluster.client.fetching.stored_batches",
    "Timestamp": "logcluster.client.records",
    "Tls": "logcluster.model.tls",
    "TopicFacts": "logcluster.client.metadata_cache",
    "TopicPartition": "logcluster.model.ids",
    "TopicReader": "logcluster.client.fetching.topic_reader",
    "Transaction": "logcluster.client.transactions.transaction",
    "TransactionAdmin": "logcluster.client.admin.transactions",
    "TransactionFacts": "logcluster.client.admin.transactions",
    "TransactionListing": "logcluster.client.admin.transactions",
    "TransactionQueue": "logcluster.client.admin.transactions",
    "UpgradeFacts": "logcluster.client.admin.descriptions",
    "UserFacts": "logcluster.client.admin.rights",
    "VoterFacts": "logcluster.client.admin.descriptions",
    "connect": "logcluster.client.client",
}
_SUBMODULES = ("codecs", "sync", "testing", "tracing", "worker")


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
        name
        for name, value in vars(errors).items()
        if isinstance(value, type) and issubclass(value, errors.LogClusterError)
    ]
    return sorted({*globals(), *_NAMES, *_SUBMODULES, *names})
