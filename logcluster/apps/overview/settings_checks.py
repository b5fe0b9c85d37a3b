"""The check of `logcluster doctor` for dynamic values that are not in effect, and brokers that disagree."""

from __future__ import annotations

from typing import TYPE_CHECKING

from logcluster.apps.overview.cluster_checks import Check, names, passed, warned

if TYPE_CHECKING:
    from logcluster.client.admin.node_settings import ClusterSettings
    from logcluster.client.client import Client


async def ask_settings(client: Client) -> tuple[ClusterSettings, frozenset[int]]:
    """Return the settings, and the IDs of the brokers."""
    brokers = await client.admin.list_brokers()
    return await client.admin.describe_settings(), frozenset(broker.broker_id for broker in brokers)


def node_settings(answer: tuple[ClusterSettings, frozenset[int]], _now_ms: int) -> list[Check]:
    """Warn about ignored values, and about settings that must be the same on all brokers but are not."""
    found, broker_ids = answer
    checks = [
        warned(
            "settings",
            f"node {node_id}",
            f"the dynamic value of {name} is ignored: {reason}",
            f"correct the node's own configuration, or run `logcluster config unset {name}"
            + (f" --broker {node_id}`" if name in found.overrides.get(node_id, {}) else "`"),
        )
        for node_id, reasons in found.ignored.items()
        for name, reason in reasons.items()
    ]
    for name, facts in found.settings.items():
        values = {one.value for node_id, one in facts.nodes.items() if node_id in broker_ids}
        if facts.is_dynamic and not facts.is_per_broker and len(values) > 1 and name not in found.cluster:
            step = f"compare them with `logcluster config show {name}`, and choose one with `logcluster config set`"
            checks.append(warned("settings", name, f"brokers disagree: {names(sorted(values))}", step))
    dynamic = [f"{name}={text}" for name, text in found.cluster.items()]
    for node_id, overrides in found.overrides.items():
        dynamic += [f"{name}={text} on node {node_id}" for name, text in overrides.items()]
    return checks or [passed("settings", "", f"dynamic values: {names(dynamic) if dynamic else 'none'}")]
