"""The number of dead letters of every group, for lists."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from logcluster.apps.console.failures import is_denial
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.rights import AclOperation, ResourceType

if TYPE_CHECKING:
    from logcluster.apps.console.context import Context
    from logcluster.client.dead_letters import DeadLetterListing
    from logcluster.overview.monitor import Observation

TOPICS_CHECKED_MAX: Final = 50


@dataclass(frozen=True, slots=True)
class Counts:
    """The groups that are known to have dead letters. Unless `is_complete`, a missing group may have some too."""

    listings: Sequence[DeadLetterListing]
    is_complete: bool
    is_denied: bool = False
    """Whether the user may not read some dead-letter topic."""
    problem: str | None = None
    """Why the counts are old or missing."""


async def count_all(ctx: Context, observation: Observation) -> Counts:
    """The monitor's counts. It has none if one topic is hidden; then the readable topics are counted here."""
    view, snapshot = observation.view, observation.snapshot
    if not is_denial(snapshot.errors.get("dead_letters")):
        return Counts(view.dead_letters or (), view.dead_letters is not None, problem=view.dead_letters_error)
    names = sorted(name for name in snapshot.topics if name.startswith(DEAD_LETTER_TOPICS))[:TOPICS_CHECKED_MAX]
    readable = [name for name in names if await ctx.may(AclOperation.READ, ResourceType.TOPIC, name)]
    found = await ctx.attempt(ctx.client.dead_letters.groups(topics=readable))
    waiting = [listing for listing in found.value or () if listing.undecided_count]
    return Counts(waiting, False, is_denied=True, problem=None if found.error is None else found.error.message)
