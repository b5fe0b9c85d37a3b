"""The component that serves SQS and MNS clients. It is imported only if `listeners.sqs_port` is set."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from logcluster.api.cloud.exchanges import Exchanges, WatchedMessages, WatchedSignatures
from logcluster.api.cloud.listener import CloudListener, NodeServices
from logcluster.api.cloud.mns.api import MnsApi
from logcluster.api.cloud.sqs.api import SqsApi
from logcluster.config.sections import SqsSection
from logcluster.metrics.node_sources import server_source
from logcluster.metrics.sqs_sources import sqs_source
from logcluster.node.cloud_messages import CloudMessaging
from logcluster.node.cloud_queues import CloudQueues
from logcluster.node.component import Component, Listener
from logcluster.node.context import NodeContext
from logcluster.node.metrics import NodeMetrics
from logcluster.rpc.lane.network import PacedTcpNetwork


class Sqs(Component):
    """The listener for the SQS and MNS APIs."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        security = context.security
        exchanges: Exchanges = {}
        definitions = context.components.require(CloudQueues).definitions
        messages = WatchedMessages(context.components.require(CloudMessaging).messages, exchanges)
        signatures = WatchedSignatures(context.authentication.signatures(context.access), exchanges)
        self.listener = CloudListener(
            {
                "sqs": SqsApi(definitions, messages, signatures),
                "mns": MnsApi(definitions, messages, signatures, context.clock),
            },
            exchanges,
            NodeServices(
                clock=context.credential_clock,
                random=context.entropy.stream("sqs-request-ids"),
                certificates=security.certificates,
                quotas=context.quotas,
                budget=context.request_budget,
                is_isolated=context.isolation.is_isolated,
            ),
            network=security.network or PacedTcpNetwork(),
            ssl_context=security.tls.server_context if security.tls else None,
            connections_max=context.config.sqs.connections_max,
        )
        self.listener.ports.shared = context.shared_connections
        context.settings.watch(lambda current: current.sqs, self._apply)

    def _apply(self, section: SqsSection) -> None:
        self.listener.ports.connections_max = section.connections_max

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(server_source({"sqs": self.listener}))
        metrics.add(sqs_source(self.listener, self.listener.ports, self.listener.requests))

    def listeners(self) -> Sequence[Listener]:
        port, start = self._context.config.listeners.sqs_port, self.listener.start
        return (Listener("sqs_port", port, start, self.listener.stop, partial(start, is_external=True)),)
