"""The component that serves SQS and MNS clients. It is imported only if `listeners.sqs_port` is set."""

from __future__ import annotations

from dataclasses import replace

from logcluster.broker.requests.access import Operation
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.protocols.connections.component import ClientPort, node_services
from logcluster.protocols.sqs.listener.aws.api import SqsApi
from logcluster.protocols.sqs.listener.connection import CloudConnection
from logcluster.protocols.sqs.listener.exchanges import Exchanges, WatchedMessages, WatchedSignatures
from logcluster.protocols.sqs.listener.listener import RULES, CloudListener
from logcluster.protocols.sqs.listener.metrics import sqs_source
from logcluster.protocols.sqs.listener.mns.api import MnsApi
from logcluster.protocols.sqs.listener.ports import Api
from logcluster.protocols.sqs.listener.signatures import AccessKeySignatures
from logcluster.protocols.sqs.queues.component import CloudMessaging, CloudQueues


class Sqs(ClientPort):
    """The listener for the SQS and MNS APIs."""

    listener: CloudListener

    def __init__(self, context: NodeContext) -> None:
        exchanges: Exchanges = {}
        definitions = context.components.require(CloudQueues).definitions
        messages = WatchedMessages(context.components.require(CloudMessaging).messages, exchanges)
        signatures = WatchedSignatures(_signatures(context), exchanges)
        apis: dict[str, Api] = {
            "sqs": SqsApi(definitions, messages, signatures),
            "mns": MnsApi(definitions, messages, signatures, context.clock),
        }
        services = replace(node_services(context, RULES), clock=context.credential_clock)
        random = context.entropy.stream("sqs-request-ids")
        super().__init__(context, CloudListener(CloudConnection, services, apis, exchanges, random))

    def add_metrics(self, metrics: NodeMetrics) -> None:
        super().add_metrics(metrics)
        metrics.add(sqs_source(self.listener, self.listener.requests))


def _signatures(context: NodeContext) -> AccessKeySignatures:
    authentication = context.authentication
    return AccessKeySignatures(
        rights=authentication.rights,
        seals=authentication.seals,
        now_ms=context.credential_clock.now_ms,
        check_access=lambda caller: context.access.check(caller, Operation.CONNECT),
        on_failure=authentication.authenticator.note_bad_signature,
    )
