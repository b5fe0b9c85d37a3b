"""The work of `kubernetes prepare`: the checks of an upgrade, and the annotations that track and approve a shrink."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from logcluster.apps.kubernetes.api import KubernetesApi
from logcluster.apps.kubernetes.pod_settings import NODE_PORT
from logcluster.apps.kubernetes.release import Release
from logcluster.apps.kubernetes.shrink import APPROVED, SHRINKING, Obstacle, StatefulSet
from logcluster.apps.kubernetes.upgrade import Deployed
from logcluster.cli.command import CommandFailed
from logcluster.cli.global_options import Settings
from logcluster.cli.kubernetes.decommission import cancel_decommissions, connect, decommission_pods
from logcluster.cli.output import note
from logcluster.model.errors import LogClusterError

CANCEL_TIMEOUT_MS: Final = 10_000


def parse_release(text: str) -> Release:
    """Read the chart's JSON.

    Raises:
        CommandFailed: it is malformed.
    """
    try:
        return msgspec.json.decode(text, type=Release)
    except msgspec.MsgspecError as error:
        raise CommandFailed(f"--release is invalid: {error}", hint="use the image of the chart's version") from None


def inspect(api: KubernetesApi, name: str, release: Release, brokers: int) -> Deployed:
    """Read what exists of the release whose brokers are the StatefulSet `name`."""
    sets = {one: found for one in (name, f"{name}-controller") if (found := api.stateful_set(one)) is not None}
    nodes = Deployed(name=name, sets=sets, pods=api.pods(f"app.kubernetes.io/name={name}"))
    # Kustomize adds a hash to the name.
    sources = nodes.pod_spec["containers"][0].get("envFrom", ()) if nodes.pod_spec else ()
    maps = [one["configMapRef"]["name"] for one in sources if "configMapRef" in one] or [f"{name}-environment"]
    named = {release.cluster_secret, release.admin_secret, release.tls_secret, release.authority_secret}
    secrets = {one for one in named.union(release.required_secrets) if one and api.secret(one) is not None}
    claim = f"data-{name}-{brokers}"
    return replace(
        nodes,
        environment=api.config_map(maps[0]),
        secrets=secrets,
        has_kept_data=release.cluster_secret in secrets and api.has_claim(f"data-{name}-0"),
        has_node_ports=(api.service(f"{name}-0-external") or {}).get("spec", {}).get("type") == NODE_PORT,
        surplus_claim=claim if api.has_claim(claim) else "",
    )


def refuse(obstacles: Sequence[Obstacle]) -> None:
    """Report all obstacles at once.

    Raises:
        CommandFailed: there is one.
    """
    if obstacles:
        raise CommandFailed(
            f"{'; '.join(one.cause for one in obstacles)}. Nothing was changed",
            hint="; ".join(one.fix for one in obstacles),
        )


async def prepare_replicas(
    settings: Settings, api: KubernetesApi, name: str, target: int, throttle: int | None
) -> list[int] | None:
    """Make it safe to set the replicas to `target`. Return the decommissioned brokers, or None if no pod leaves."""
    resource = api.stateful_set(name)
    if resource is None:
        return None
    before = StatefulSet.of(resource)
    if before.replicas <= target:
        await _abandon_shrink(settings, api, name, before)
        return None
    if before.has_approval:
        # A pod may have joined again since, and the checks below may refuse.
        api.annotate_stateful_set(name, {APPROVED: None})

    def announce() -> None:
        api.annotate_stateful_set(name, {SHRINKING: str(target)})

    ordinals, reprieved = before.leaving(target), before.reprieved(target)
    removed = await decommission_pods(settings, ordinals, throttle, reprieved=reprieved, on_start=announce)
    resource = api.stateful_set(name)
    after = None if resource is None else StatefulSet.of(resource)
    if after is None or after.leaving(target) != ordinals:
        raise CommandFailed(
            f"the StatefulSet {name} was scaled or deleted in the meantime, so the shrink is not approved",
            hint="repeat the upgrade",
        )
    api.annotate_stateful_set(name, {APPROVED: f"{after.generation}:{target}", SHRINKING: None})
    return removed


async def _abandon_shrink(settings: Settings, api: KubernetesApi, name: str, found: StatefulSet) -> None:
    """Undo what is left of an earlier shrink. This never fails, because the upgrade may repair a broken cluster."""
    try:
        if found.has_approval:
            # The pods stay and may rejoin as new brokers, so a later shrink needs a new approval.
            api.annotate_stateful_set(name, {APPROVED: None})
            note("withdrew the approval of an earlier shrink; delete the pods of its brokers to let them join again")
        if found.shrinking_to is not None:
            async with asyncio.timeout(CANCEL_TIMEOUT_MS / 1000), connect(settings, CANCEL_TIMEOUT_MS) as client:
                await cancel_decommissions(client, found.reprieved(found.replicas))
            api.annotate_stateful_set(name, {SHRINKING: None})
    except (LogClusterError, OSError) as error:
        reason = error.message if isinstance(error, LogClusterError) else str(error) or "the cluster does not respond"
        note(
            f"warning: cannot cancel the abandoned shrink: {reason}. The next upgrade tries again; or run "
            "`logcluster broker decommission ID --cancel` for each broker that stays"
        )
