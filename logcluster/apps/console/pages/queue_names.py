"""Finds the names that clients have given their queues. Addresses use the group, which is unique."""

from __future__ import annotations

from logcluster.apps.console.context import Context
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.model.queue_names import QueueName, native_name


async def name_of(ctx: Context, group: str) -> QueueName:
    """Return the name of a group's queue, and let the page show the names of this and all sampled queues."""
    observation = (await ctx.attempt(ctx.monitor.latest())).value
    names = {} if observation is None else observation.snapshot.queue_directory.names
    if group not in names and group.startswith(NAMED_QUEUE_PREFIXES):  # it may be newer than the sample
        found = (await ctx.attempt(ctx.client.admin.queues.find(group))).value or ()
        names = {**names, **{name.group: name for name in found}}
    ctx.visit.queue_names = names
    return names.get(group) or native_name(group)
