"""`sqs-receive`: receives from every queue, and deletes, holds, releases or abandons what it gets."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Mapping
from typing import Any, Final

from chaos.workloads.sqs.queues import (
    DEAD,
    FIFO,
    QUEUES,
    RECEIVES_MAX,
    REDRIVEN,
    RETRY_PAUSE_MS,
    CallFailed,
    SqsWorker,
    message_of,
)
from logcluster_sim.recording.voice import Voice

VISIBILITIES_S: Final = (2, 3, 6)
EXTENSION_S: Final = 8
"""Longer than a failover, so that some extended leases must survive one."""
POISON_INTERVAL: Final = 5
"""Every fifth message of `REDRIVEN` is deleted only as a dead letter."""
DELETE_ATTEMPTS: Final = 3
PLANS: Final = {"delete": 84, "release": 6, "abandon": 5, "hold": 3, "extend and abandon": 2}
"""What to do with the messages of a response, with weights."""

Handles = Mapping[str, str]
"""Receipt handles, by the name of their lease in the history."""


class SqsReceiveWorker(SqsWorker):
    """Polls each queue, also while it holds messages."""

    async def use_queues(self) -> None:
        self._lease_names = (f"{self.life}-{number}" for number in itertools.count())
        async with asyncio.TaskGroup() as tasks:
            for queue in (*QUEUES, FIFO):
                tasks.create_task(self._poll(queue, tasks))

    async def _poll(self, queue: str, tasks: asyncio.TaskGroup) -> None:
        voice = self.voice()
        source, limit = REDRIVEN if queue == DEAD else queue, RECEIVES_MAX if queue == REDRIVEN else 0
        while not self.is_over:
            visibility_s = self.rng.choice(VISIBILITIES_S)
            operation = voice.invoke("sqs_receive", queue, visibility_s=visibility_s, source=source, receives_max=limit)
            try:
                response = await self.call(
                    "receive_message",
                    queue,
                    MaxNumberOfMessages=self.rng.choice((3, 10, 10)),
                    VisibilityTimeout=visibility_s,
                    WaitTimeSeconds=1,
                    MessageAttributeNames=["All"],
                    MessageSystemAttributeNames=["ApproximateReceiveCount"],
                )
            except CallFailed as error:
                error.record(voice, operation)
                await self.rest(RETRY_PAUSE_MS)
                continue
            leases = [(next(self._lease_names), one, message_of(one)) for one in response.get("Messages", ())]
            counts = [int(one["Attributes"]["ApproximateReceiveCount"]) for _, one, _ in leases]
            voice.ok(operation, [(name, one["MessageId"], message) for name, one, message in leases], counts=counts)
            handles = {
                name: one["ReceiptHandle"]
                for name, one, message in leases
                if queue != REDRIVEN or message.number % POISON_INTERVAL
            }
            if handles:
                tasks.create_task(self._process(queue, handles, visibility_s))

    async def _process(self, queue: str, handles: Handles, visibility_s: int) -> None:
        voice = self.voice()
        (plan,) = self.rng.choices(list(PLANS), list(PLANS.values()))
        if plan == "release":
            await self._apply(voice, queue, handles, visibility_s=self.rng.randint(0, 1))
        elif plan in ("hold", "extend and abandon"):
            await self._apply(voice, queue, handles, visibility_s=EXTENSION_S)
        if plan == "hold":
            await self.rest((visibility_s + 1) * 1_000)
        if plan in ("delete", "hold"):
            for _ in range(DELETE_ATTEMPTS):
                if not (handles := await self._apply(voice, queue, handles)):
                    break
                await self.rest(RETRY_PAUSE_MS)
        self.release(voice)

    async def _apply(self, voice: Voice, queue: str, handles: Handles, visibility_s: int | None = None) -> Handles:
        """Change the visibility of messages, or else delete them. Returns those whose outcome is unknown."""
        extra: dict[str, Any] = {} if visibility_s is None else {"VisibilityTimeout": visibility_s}
        f, action = (
            ("sqs_change", "change_message_visibility_batch") if extra else ("sqs_delete", "delete_message_batch")
        )
        operations = [voice.invoke(f, name, visibility_s=visibility_s) for name in handles]
        entries = [{"Id": str(at), "ReceiptHandle": handle, **extra} for at, handle in enumerate(handles.values())]
        try:
            response = await self.call(action, queue, Entries=entries)
            errors = {int(entry["Id"]): CallFailed.of_entry(entry) for entry in response.get("Failed", ())}
        except CallFailed as error:
            errors = dict.fromkeys(range(len(entries)), error)
        for at, operation in enumerate(operations):
            if at in errors:
                errors[at].record(voice, operation)
            else:
                voice.ok(operation, operation.value)
        unknown = [operations[at].value for at, failure in errors.items() if not failure.is_refusal]
        return {name: handles[name] for name in unknown}
