"""What the client processes of a chaos run do. One file each, and a line in `WORKLOADS`; begin with worker.py.

Another workload is a file with a `Worker` and its `Options`, and its name here.
"""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from chaos.workloads.admin import AdminWorker
from chaos.workloads.amqp_check import AmqpCheckWorker
from chaos.workloads.amqp_consume import AmqpConsumeWorker
from chaos.workloads.amqp_publish import AmqpPublishWorker
from chaos.workloads.append import AppendWorker
from chaos.workloads.celery_declare import CeleryDeclareWorker
from chaos.workloads.celery_send import CelerySendWorker
from chaos.workloads.celery_work import CeleryWorkWorker
from chaos.workloads.crowd import CrowdWorker
from chaos.workloads.drain import DrainWorker
from chaos.workloads.flights import FlightsWorker
from chaos.workloads.foreign_append import ForeignAppendWorker
from chaos.workloads.foreign_group import ForeignGroupWorker
from chaos.workloads.group import GroupWorker
from chaos.workloads.group_check import GroupCheckWorker
from chaos.workloads.idle import IdleWorker
from chaos.workloads.library.process import LibraryProcessWorker
from chaos.workloads.library.send import LibrarySendWorker
from chaos.workloads.mqtt.check import MqttCheckWorker
from chaos.workloads.mqtt.publish import MqttPublishWorker
from chaos.workloads.mqtt.subscribe import MqttSubscribeWorker
from chaos.workloads.offsets import OffsetsWorker
from chaos.workloads.probe import ProbeWorker
from chaos.workloads.queue import QueueWorker
from chaos.workloads.queue_check import QueueCheckWorker
from chaos.workloads.read import ReadWorker
from chaos.workloads.recurring import RecurringWorker
from chaos.workloads.recurring_check import RecurringCheckWorker
from chaos.workloads.schemas import SchemasCheckWorker, SchemasWorker
from chaos.workloads.sqs.check import SqsCheckWorker
from chaos.workloads.sqs.create import SqsCreateWorker
from chaos.workloads.sqs.receive import SqsReceiveWorker
from chaos.workloads.sqs.send import SqsSendWorker
from chaos.workloads.stranger import StrangerWorker
from chaos.workloads.totals import TotalsWorker
from chaos.workloads.totals_check import TotalsCheckWorker

if TYPE_CHECKING:
    from collections.abc import Mapping

    from chaos.workloads.worker import Worker

WORKLOADS: Final[Mapping[str, type[Worker]]] = MappingProxyType(
    {
        "admin": AdminWorker,
        "amqp-check": AmqpCheckWorker,
        "amqp-consume": AmqpConsumeWorker,
        "amqp-publish": AmqpPublishWorker,
        "append": AppendWorker,
        "celery-declare": CeleryDeclareWorker,
        "celery-send": CelerySendWorker,
        "celery-work": CeleryWorkWorker,
        "crowd": CrowdWorker,
        "drain": DrainWorker,
        "flights": FlightsWorker,
        "foreign-append": ForeignAppendWorker,
        "foreign-group": ForeignGroupWorker,
        "group": GroupWorker,
        "group-check": GroupCheckWorker,
        "idle": IdleWorker,
        "library-process": LibraryProcessWorker,
        "library-send": LibrarySendWorker,
        "mqtt-check": MqttCheckWorker,
        "mqtt-publish": MqttPublishWorker,
        "mqtt-subscribe": MqttSubscribeWorker,
        "offsets": OffsetsWorker,
        "probe": ProbeWorker,
        "queue": QueueWorker,
        "queue-check": QueueCheckWorker,
        "read": ReadWorker,
        "recurring": RecurringWorker,
        "recurring-check": RecurringCheckWorker,
        "schemas": SchemasWorker,
        "schemas-check": SchemasCheckWorker,
        "sqs-check": SqsCheckWorker,
        "sqs-create": SqsCreateWorker,
        "sqs-receive": SqsReceiveWorker,
        "sqs-send": SqsSendWorker,
        "stranger": StrangerWorker,
        "totals": TotalsWorker,
        "totals-check": TotalsCheckWorker,
    }
)
