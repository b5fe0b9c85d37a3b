"""`group-check`: waits until the groups have committed all records that existed when it started.

Offsets are asked of our own client, whoever the members are.
"""

from __future__ import annotations

from typing import ClassVar, Final

from chaos.workloads.worker import Options, Positive, Worker
from logcluster.client.client import Client

LOOK_MS: Final = 200


class GroupCheckOptions(Options, frozen=True, kw_only=True):
    """Options of `group-check`. `records_min`: so many there must be, so that a run that did nothing is none."""

    groups: tuple[str, ...] = ("foreign",)
    records_min: Positive = 1_000
    timeout_ms: Positive = 120_000


class GroupCheckWorker(Worker):
    """Waits until the groups have committed all records that existed when it started."""

    options_type: ClassVar[type[Options]] = GroupCheckOptions

    @property
    def options(self) -> GroupCheckOptions:
        options = self._common
        assert isinstance(options, GroupCheckOptions)
        return options

    @property
    def time_limit_ms(self) -> int | None:
        return self.options.timeout_ms

    async def work(self, client: Client) -> None:
        topic = min(await self.find_topics(client))
        ends = dict(enumerate(await client.admin.list_offsets(topic)))
        behind = dict.fromkeys(self.options.groups, ends)
        while behind and not self.is_over:
            for group in self.options.groups:
                committed = await client.admin.groups.offsets(group)
                done = {place.partition: found.offset for place, found in committed.items() if place.topic == topic}
                behind[group] = {each: end for each, end in ends.items() if done.get(each, 0) < end}
            behind = {group: left for group, left in behind.items() if left}
            await self.rest(LOOK_MS)
        self.writer.note("groups_done", {"ends": ends, "behind": behind})
        self.exit_code = 0 if not behind and sum(ends.values()) >= self.options.records_min else 1
        self.is_complete = True
