"""Refuses a restore if the cluster's AMQP policies could drop messages that the source would have kept."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import replace

from logcluster.apps.backup.state.policies import PolicyPlan, Risk, plan_policies
from logcluster.apps.routing.entries import key_of
from logcluster.apps.routing.requests import lacking
from logcluster.client.client import Client
from logcluster.core.catalog.policies import has_former_exchange
from logcluster.core.catalog.validation import INT64_MAX
from logcluster.model.errors import BackupRefused
from logcluster.model.rights import CLUSTER_NAME, AclOperation, ResourceType
from logcluster.model.routing.entries import Definitions, Policy
from logcluster.model.routing.table_json import table_to_json


async def check_policies(client: Client, restored: Definitions, message_count: int) -> list[str]:
    """Check the cluster before anything is written, and return a warning about harmless differences.

    Args:
        message_count: at most this many restored messages can end up in one queue.
    """
    present = await client.admin.routing.definitions(with_bindings=False)
    plan = plan_policies(restored, present, replaces=False, message_count=message_count)
    if unstorable := await find_unstorable(client, plan, restored, present, message_count):
        raise BackupRefused(f"nothing was restored: {unstorable[0]}", hint=unstorable[1])
    if plan.risks:
        raise BackupRefused(f"nothing was restored: {_problem(plan.risks)}", hint=_remedy(plan.risks[0]))
    if queues := plan.changed_queues:
        more = f" and {len(queues) - 1} more" if queues[1:] else ""
        return [
            f"the policies of this cluster give AMQP {key_of(queues[0])}{more} other limits or dead-lettering "
            "than in the backup; see `logcluster amqp policy ls`"
        ]
    return []


async def recheck_policies(client: Client, restored: Definitions, message_count: int, failures: Sequence[str]) -> None:
    """Check the declared queues before they are filled: a policy may have been hidden, refused or changed."""
    if restored.queues:
        present = await client.admin.routing.definitions(with_bindings=False)
        if risks := _risks_as_stored(restored, present, message_count):
            reasons = "; ".join([_problem(risks), *failures])
            raise BackupRefused(
                f"the restore has stopped, and its topics stay closed: {reasons}", hint=_remedy(risks[0])
            )


async def find_unstorable(
    client: Client, plan: PolicyPlan, restored: Definitions, present: Definitions, message_count: int = INT64_MAX
) -> tuple[str, str] | None:
    """Return a message and a hint if messages depend on policies that cannot be stored."""
    is_storing = plan.stored or any(map(has_former_exchange, restored.queues))
    risks = _risks_as_stored(restored, present, message_count) if is_storing else []
    if risks and not await _may_set_policies(client):
        return f"{_problem(risks)}; this user may not set policies", "run it as a user with `alter` on the cluster"
    return None


def _risks_as_stored(restored: Definitions, present: Definitions, message_count: int) -> list[Risk]:
    """Return the risks if no further policy is stored."""
    routed = {key_of(queue) for queue in present.queues if queue.options.dead_letter_exchange is not None}
    risks = plan_policies(replace(restored, policies=()), present, replaces=False, message_count=message_count).risks
    return risks or [
        Risk(queue, "dead-letter-exchange", [])
        for queue in restored.queues
        if message_count and has_former_exchange(queue) and key_of(queue) not in routed
    ]


async def _may_set_policies(client: Client) -> bool:
    admin, need = client.admin, (AclOperation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
    caller = await admin.who_am_i()
    return caller.is_super or not caller.rights_apply or not await lacking(admin, [need])


def _problem(risks: list[Risk]) -> str:
    more = f" ({len(risks) - 1} more are affected)" if risks[1:] else ""
    return (
        f"AMQP {key_of(risks[0].entry)} could lose messages, because this cluster's policies give it another "
        f"{risks[0].key} than it had in the source{more}"
    )


def _remedy(risk: Risk) -> str:
    commands = " and ".join(f"`{_command(policy)}`" for policy in risk.overrides)
    alternative = f", or keep the backup's settings with {commands}" if commands else ""
    return f"change this cluster's policies{alternative}; then run the restore again"


def _command(policy: Policy) -> str:
    words = [policy.name, policy.pattern, table_to_json(policy.definition), "--priority", str(policy.priority)]
    words += ["--apply-to", policy.apply_to, "--vhost", policy.virtual_host, *["--operator"] * policy.is_operator]
    return f"logcluster amqp policy set {shlex.join(words)}"
