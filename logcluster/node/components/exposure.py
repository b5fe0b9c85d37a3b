"""Reports that other machines can use a node without credentials."""

from __future__ import annotations

from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.anonymous import anonymous_grants
from logcluster.core.rights.wording import rule_text
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.status.report import NodeWarning


class Exposure(Component):
    """A notice for `doctor` and `cluster health`, and a metric for the console. The operator has chosen this state."""

    def __init__(self, context: NodeContext) -> None:
        config = context.config
        is_reached = config.listeners.is_beyond_loopback or (config.external_ports and config.external.allow_anonymous)
        self._admits_strangers = is_reached and not config.requires_authentication
        self._access = context.access
        self._rights: RightsImage | None = None
        self._problem = ""

    def warnings(self) -> list[NodeWarning]:
        problem = self._current_problem()
        hint = 'unless only trusted clients reach its ports, see "A running cluster" in docs/security.md'
        return [NodeWarning("anonymous-access", problem, hint, is_notice=True)] if problem else []

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(self._collect)

    def _collect(self, sink: Sink) -> None:
        sink.put("logcluster_node_open", int(bool(self._current_problem())))

    def _current_problem(self) -> str:
        if self._admits_strangers and (rights := self._access.rules) is not None and rights is not self._rights:
            self._rights, self._problem = rights, _problem(rights)
        return self._problem


def _problem(rights: RightsImage) -> str:
    if rights.is_open:
        return "is open: there are no users, so anyone who can reach it has full access"
    if grants := anonymous_grants(rights.acls):
        more = f", and {len(grants) - 1} more" if grants[1:] else ""
        return f"is open to anonymous clients: {rule_text(grants[0])}{more}"
    return ""
