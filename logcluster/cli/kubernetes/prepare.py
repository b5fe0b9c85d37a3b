"""The work of `kubernetes prepare`: the cluster secret, and the annotations that track and approve a shrink."""

from __future__ import annotations

import asyncio
from typing import Final

from logcluster.apps.kubernetes.api import KubernetesApi
from logcluster.apps.kubernetes.shrink import APPROVED, SHRINKING, StatefulSet
from logcluster.cli.command import CommandFailed, Settings
from logcluster.cli.kubernetes.decommission import cancel_decommissions, connect, decommission_pods
from logcluster.cli.output import note
from logcluster.model.errors import LogClusterError
from logcluster.rpc.cluster_secret import new_secret

SECRET_PATH: Final = "/run/secrets/logcluster/value"
CANCEL_TIMEOUT_MS: Final = 10_000


def ensure_secret(api: KubernetesApi, secret: str, name: str) -> bool:
    """Create the cluster secret of a new cluster, and return whether it was missing.

    Raises:
        CommandFailed: it is missing although the StatefulSet `name` exists.
    """
    if api.has_secret(secret):
        return False
    if api.stateful_set(name) is not None:
        raise CommandFailed(
            f"the Secret {secret} is missing, but the StatefulSet {name} exists; a new cluster secret would lock out "
            "the running nodes. Nothing was changed",
            hint=f"restore the Secret. If the nodes have none yet, run `kubectl --namespace {api.namespace} create "
            f"secret generic {secret} --from-literal=value=$(openssl rand -hex 32) --from-literal=path={SECRET_PATH}`, "
            "and set security.accept_unproven_nodes to true for one rollout",
        )
    is_created = api.create_secret(secret, {"value": new_secret(), "path": SECRET_PATH})
    if is_created:
        note(f"created the Secret {secret}")
    return is_created


def check_processes(api: KubernetesApi, name: str, processes: int) -> None:
    """Refuse fewer brokers per pod. The hook checks this because a rollback does not evaluate the chart again.

    Raises:
        CommandFailed: the pods of the StatefulSet `name` run more brokers.
    """
    resource = api.stateful_set(name)
    if resource is not None and (running := StatefulSet.of(resource).processes) > processes:
        raise CommandFailed(
            f"cannot lower the brokers per pod from {running} to {processes}, because partitions would lose replicas. "
            "Nothing was changed",
            hint=f"upgrade with brokers.processes={running}; to undo other changes, use an upgrade, not a rollback",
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
