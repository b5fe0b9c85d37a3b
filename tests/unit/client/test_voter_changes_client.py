"""Changes of voters are asked for until they are done, whoever leads meanwhile."""

from __future__ import annotations

import pytest

from logcluster.client.admin.voter_changes import VoterChange, change_voter
from logcluster.client.retry import AfterUnknownOutcome
from logcluster.model.errors import InvalidRequest, NotFound, RequestTimedOut
from logcluster.wire.gen.logcluster.v1 import admin_pb2


class Asked:
    """Answers in turn, the last one for ever; its clock moves only when somebody waits."""

    def __init__(self, *answers: bool | Exception) -> None:
        self.answers = list(answers)
        self.requests: list[admin_pb2.ChangeVoterRequest] = []
        self.now_ms = 0

    def monotonic_ms(self) -> int:
        return self.now_ms

    async def sleep_ms(self, delay_ms: float) -> None:
        self.now_ms += int(delay_ms)

    async def ask(self, request: admin_pb2.ChangeVoterRequest) -> admin_pb2.ChangeVoterResponse:
        self.requests.append(request)
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if isinstance(answer, Exception):
            raise answer
        return admin_pb2.ChangeVoterResponse(done=answer)

    async def change(self, change: VoterChange, *, wait: bool = True, address: str | None = None) -> bool:
        return await change_voter(
            self.ask, change, 3, address=address, wait=wait, timeout_ms=1_000, clock=self  # type: ignore[arg-type]
        )  # fmt: skip


async def test_it_is_asked_for_until_it_is_done() -> None:
    asked = Asked(False, False, True)
    assert await asked.change("replace", address="[::1]:7071")
    assert len(asked.requests) == 3
    assert (asked.requests[2].host, asked.requests[2].port, asked.requests[2].node_id) == ("::1", 7071, 3)
    assert not await Asked(False).change("replace", wait=False)


async def test_what_takes_longer_than_the_timeout_goes_on() -> None:
    with pytest.raises(RequestTimedOut, match="node 3 is still catching up"):
        await Asked(False).change("add")


async def test_a_removal_that_the_fallen_controller_made_is_done() -> None:
    gone = NotFound("node 3 is no voter")
    assert await Asked(False, gone).change("remove")
    assert await Asked(AfterUnknownOutcome(gone)).change("remove")
    with pytest.raises(NotFound):
        await Asked(gone).change("remove")
    with pytest.raises(NotFound):
        await Asked(AfterUnknownOutcome(gone)).change("replace")


async def test_an_invalid_address_is_refused_with_a_hint() -> None:
    with pytest.raises(InvalidRequest, match="not HOST:PORT") as caught:
        await Asked(True).change("add", address="nowhere")
    assert caught.value.hint
