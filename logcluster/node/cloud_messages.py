"""The component that sends and receives the messages of cloud queues."""

from __future__ import annotations

from logcluster.broker.requests.cloud_messages import CloudMessageRequests
from logcluster.node.cloud_queues import CloudQueues
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.leases import LeasesComponent
from logcluster.node.relay import RelayComponent


class CloudMessaging(Component):
    """It has no state of its own.

    Attributes:
        messages: implements `CloudMessages`.
    """

    def __init__(self, context: NodeContext) -> None:
        components = context.components
        self.messages = CloudMessageRequests(
            entries=components.require(CloudQueues).definitions,
            relay=components.require(RelayComponent).relay,
            leases=components.require(LeasesComponent).leases,
            access=context.access,
            quotas=context.quotas,
            storage=context.storage_quotas,
            clock=context.clock,
            random_bits=context.entropy.stream("message-ids").getrandbits,
        )
