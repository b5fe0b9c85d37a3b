"""The definition of a scenario: a script, its safeguard, and the findings expected without that safeguard.

A scenario runs twice. With all safeguards, there must be no finding. With its safeguard disabled, a name in `expected`
must be found. The second run proves that the first is meaningful.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, Final

from logcluster.model.errors import LogClusterError
from logcluster_sim import ablations
from logcluster_sim.event_loop import SimulationDeadlock, SimulationError, SimulationTimeUp
from logcluster_sim.findings import Finding
from logcluster_sim.log_capture import captured
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions

Script = Callable[[Stage], Coroutine[Any, Any, None]]

OFF_SCRIPT: Final = "off-script"
"""The finding for a script that could not be played: the cluster never came to where the script goes on."""
VIRTUAL_MS_MAX: Final = 120_000
SEED: Final = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A real bug as a script.

    Args:
        name: the name in kebab case, as given to `logcluster sim scenario`.
        title: a description of the bug.
        source: the report or proposal that it comes from.
        safeguard: what protects this system, in one sentence.
        ablation: the name of the marks that disable the safeguard.
        expected: names of findings. At least one must be found without the safeguard.
        play: the script.
        options: the options of the stage.
    """

    name: str
    title: str
    source: str
    safeguard: str
    ablation: str
    expected: frozenset[str]
    play: Script
    options: StageOptions = field(default_factory=StageOptions)

    def run(self, ablated: bool, *, seed: int = SEED) -> list[Finding]:
        """Play it to the end; returns what was found, in the order it was noticed.

        Args:
            ablated: without the safeguard.
            seed: of delays and turns; the script must not depend on it.

        Raises:
            AblationDoesNotFit: its marks cannot be applied.
        """
        with ExitStack() as stack:
            if ablated:
                stack.enter_context(ablations.disabled(self.ablation))
            stage = Stage(seed, self.options)
            stack.enter_context(captured(stage.world))
            self._drive(stage)
            stage.close()
        if ablated:
            # A cluster that went another way because of the damage still has to show the damage.
            return [finding for finding in stage.findings if finding.name != OFF_SCRIPT]
        return stage.findings

    def _drive(self, stage: Stage) -> None:
        try:
            stage.world.run(lambda: self._told(stage), time_ms_max=VIRTUAL_MS_MAX)
        except (OffScript, LogClusterError) as error:
            stage.find(OFF_SCRIPT, str(error), "liveness")
        except SimulationDeadlock as error:
            stage.find("deadlock", str(error), "liveness")
        except SimulationTimeUp as error:
            stage.find("time-up", str(error), "liveness")
        except SimulationError as error:
            stage.find("stuck", str(error), "liveness")
        stage.judge()

    async def _told(self, stage: Stage) -> None:
        await stage.begin()
        await self.play(stage)
        await stage.finish()
