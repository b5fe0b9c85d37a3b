"""Names the one node that explains all symptoms."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from logcluster.core.health.evidence import Symptom
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.text import list_text

NODES_SHOWN_MAX: Final = 5


def harmful(
    symptoms: Sequence[Symptom], brokers: Mapping[int, BrokerRegistration], controller_id: int
) -> list[Symptom]:
    """Leave out the symptoms of dedicated controllers that are not active. No request depends on those."""
    return [one for one in symptoms if all(end in brokers or end == controller_id for end in (one.source, one.target))]


def culprit(symptoms: Sequence[Symptom], brokers: Mapping[int, BrokerRegistration], controller_id: int) -> int | None:
    """Return the node that all harmful symptoms involve, once one of them is lasting.

    Either end explains a single bad link, so the one whose loss costs less is chosen. If no node explains everything,
    the whole cluster is in trouble, and moving its work would not help.
    """
    found = harmful(symptoms, brokers, controller_id)
    if not any(one.is_lasting for one in found):
        return None

    def blame(node_id: int) -> tuple[int, ...]:
        broker = brokers.get(node_id)
        return (
            sum(one.involves(node_id) for one in symptoms),
            broker is not None and bool(broker.impairment),
            broker is None or broker.is_gateway,
            broker is not None and not broker.is_active,
            node_id != controller_id,
            sum(one.target == node_id for one in found),
            node_id,
        )

    suspects = [end for end in (found[0].source, found[0].target) if all(one.involves(end) for one in found)]
    return max(suspects, key=blame, default=None)


def better_controller(
    symptoms: Sequence[Symptom], brokers: Mapping[int, BrokerRegistration], controller_id: int, voters: Sequence[int]
) -> int | None:
    """If the active controller is the culprit, return one of `voters` that would not be in its place."""
    if culprit(symptoms, brokers, controller_id) != controller_id:
        return None
    able = [voter for voter in voters if culprit(symptoms, brokers, voter) != voter]
    return min(able, key=lambda voter: sum(one.involves(voter) for one in symptoms), default=None)


def describe(symptoms: Sequence[Symptom], node_id: int) -> str:
    """The evidence against a node, for operators; empty if there is none."""
    links = [one for one in symptoms if not one.is_disk]
    parts = ["its disk is slow or hangs" for one in symptoms if one.is_disk and one.source == node_id]
    if sources := [one.source for one in links if one.target == node_id]:
        parts.append(f"{_nodes(sources)} cannot reach it")
    if targets := [one.target for one in links if one.source == node_id]:
        parts.append(f"it cannot reach {_nodes(targets)}")
    return " and ".join(parts)


def _nodes(node_ids: Sequence[int]) -> str:
    if len(node_ids) > NODES_SHOWN_MAX:
        return f"{len(node_ids)} nodes"
    return list_text("node", node_ids)
