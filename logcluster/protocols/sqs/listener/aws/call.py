"""What every operation of the SQS API is given besides its request."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import NamedTuple

from logcluster.model.caller import Caller
from logcluster.model.cloud.queues import CloudQueue
from logcluster.protocols.sqs.core.aws.errors import missing
from logcluster.protocols.sqs.core.aws.names import Site, name_in_url
from logcluster.protocols.sqs.ports import CloudDefinitions, CloudMessages


class Call(NamedTuple):
    """The broker, and who calls it by which address."""

    definitions: CloudDefinitions
    messages: CloudMessages
    caller: Caller
    site: Site

    def name(self, queue_url: str | None) -> str:
        """Return the name of the queue in `QueueUrl`, or else in the request's path."""
        if queue_url is None and self.site.request.path == "/":
            raise missing("QueueUrl")
        return name_in_url(self.site.request.path if queue_url is None else queue_url)

    def queue(self, queue_url: str | None) -> Awaitable[CloudQueue]:
        """Find the queue of the request."""
        return self.definitions.find(self.caller, self.name(queue_url))
