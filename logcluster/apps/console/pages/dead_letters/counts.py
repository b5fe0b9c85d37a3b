"""The monitor's counts of dead letters, with what they leave out."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from logcluster.apps.console.failures import is_denial

if TYPE_CHECKING:
    from logcluster.apps.overview.monitor import Observation
    from logcluster.client.redrive.values import DeadLetterListing


@dataclass(frozen=True, slots=True)
class Counts:
    """The groups that are known to have dead letters. Unless `is_complete`, a missing group may have some too."""

    listings: Sequence[DeadLetterListing]
    is_complete: bool
    is_denied: bool
    """Whether the user may not read some dead-letter topic."""
    problem: str | None
    """Why the counts are old or missing, if not for that reason."""


def counts_of(observation: Observation) -> Counts:
    """The counts of an observation."""
    view = observation.view
    is_denied = is_denial(observation.snapshot.errors.get("dead_letters"))
    is_complete = view.dead_letters is not None and not is_denied
    return Counts(view.dead_letters or (), is_complete, is_denied, None if is_denied else view.dead_letters_error)
