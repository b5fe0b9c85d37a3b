"""`library-send`: writes to each of its partitions in every call, so that a gap is a pause of this library."""

from __future__ import annotations

from typing import ClassVar

from chaos.foreign.driver import Call, LibraryError
from chaos.workloads.library.base import LibraryOptions, LibraryWorker, outgoing
from chaos.workloads.worker import Options, Positive
from logcluster_sim.recording.records import key_of


class SendOptions(LibraryOptions, frozen=True, kw_only=True):
    """`interval_ms`: the rest between two calls."""

    interval_ms: Positive = 50


class LibrarySendWorker(LibraryWorker):
    """Sends records, and requires that all are confirmed."""

    options_type: ClassVar[type[Options]] = SendOptions
    ends_with_faults: ClassVar[bool] = True

    async def use(self, client: Call) -> None:
        options, voice = self._common, self.voice()
        assert isinstance(options, SendOptions)
        producer = await client.open("producer", topic=options.topic)
        while not self.is_over:
            records, operations = [], []
            for partition in options.partitions:
                record = self.records.make(size_bytes=200, keyed_probability=0.5, header_probability=0.1)
                records.append(outgoing(record, partition=partition))
                operations.append(voice.invoke("send", [key_of(options.topic, partition), None, record.value]))
            for operation, result in zip(operations, await producer.ask("send", records=records), strict=True):
                if "error" in result:
                    raise LibraryError(result["error"])
                voice.ok(operation, [key_of(options.topic, result["partition"]), result["offset"], operation.value[2]])
            await self.rest(options.interval_ms)
        await client.ask("close")
