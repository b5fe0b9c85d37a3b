"""What real clients and a broker have said to each other is read and written as it was.

The test for any change of the library that knows the messages. `tests/golden/kafka/record.py` makes the file anew.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from logcluster.model.caller import NOBODY
from logcluster.model.steps import run_all
from logcluster.protocols.kafka.api_versions import API_VERSIONS, ApiVersions
from logcluster.protocols.kafka.codec.fetch import FETCH, read_fetch
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.produce import PRODUCE, read_produce
from logcluster.protocols.kafka.connection import HEADER
from logcluster.protocols.kafka.requests import Answer, Request

FRAMES = Path(__file__).parents[3] / "golden" / "kafka" / "frames.jsonl"
PAIRS = [json.loads(line) for line in FRAMES.read_text("utf-8").splitlines()]
IDS = [f"{pair['api']}-{pair['version']}" for pair in PAIRS]
NOT_IN_LIBRARY = {("ApiVersions", 5)}


def request_of(pair: dict[str, Any], api: MessageApi) -> Request:
    frame = bytes.fromhex(pair["request"])
    key, version, _, client_id_length = HEADER.unpack_from(frame)
    assert (key, version) == (api.api.key, pair["version"])
    start = HEADER.size + max(client_id_length, 0) + (version >= api.api.flexible_from)
    return Request(api.api, version, 1, NOBODY, frame, start)


def written_again(message: Any, version: int) -> bytes:
    """Written from its fields alone, not from what was read."""
    fields = {name: getattr(message, name) for name in message.fields}
    return bytes(type(message)(**fields).encode(version=version))


@pytest.mark.parametrize("pair", PAIRS, ids=IDS)
async def test_messages_are_read_and_written_byte_for_byte(pair: dict[str, Any]) -> None:
    name, version = pair["api"], pair["version"]
    if (name, version) in NOT_IN_LIBRARY:
        return
    api = MessageApi(name, (version, version))
    request = request_of(pair, api)
    asked = await api.read(request)
    assert written_again(asked, version) == request.frame[request.start :]
    answer = bytes.fromhex(pair["answer"])
    assert written_again(api.response.decode(answer, version=version), version) == answer


@pytest.mark.parametrize("pair", [pair for pair in PAIRS if pair["api"] in ("Produce", "Fetch")], ids=str)
async def test_records_are_found_where_the_library_finds_them(pair: dict[str, Any]) -> None:
    version = pair["version"]
    api = MessageApi(pair["api"], (version, version))
    request = request_of(pair, api)
    known = await api.read(request)
    if pair["api"] == "Produce":
        produce = run_all(read_produce(request._replace(api=PRODUCE), lambda topic_id: "by id"))
        assert [one.data for one in produce.batches] == [
            part.records for topic in known.topic_data for part in topic.partition_data
        ]
    else:
        fetch = run_all(read_fetch(request._replace(api=FETCH), lambda topic_id: "by id"))
        assert [(one.partition, one.fetch_offset) for one in fetch.partitions] == [
            (part.partition, part.fetch_offset) for topic in known.topics for part in topic.partitions
        ]


@pytest.mark.parametrize("pair", [pair for pair in PAIRS if pair["api"] == "ApiVersions"], ids=str)
def test_what_is_served_is_told_to_every_client(pair: dict[str, Any]) -> None:
    frame, version = bytes.fromhex(pair["request"]), pair["version"]
    start = HEADER.size + HEADER.unpack_from(frame)[3] + (version >= API_VERSIONS.flexible_from)
    answers: list[Answer] = []
    versions = ApiVersions((PRODUCE, FETCH), cluster_id="golden", broker_id=1)
    versions.answer(Request(API_VERSIONS, version, 1, NOBODY, frame, start), answers.append)
    ((written,),) = answers  # type: ignore[misc]
    assert bytes(written)[:2] == bytes(2)
    assert API_VERSIONS.key.to_bytes(2, "big") + bytes.fromhex("0000 0005") in bytes(written)


def test_there_is_something_of_every_client() -> None:
    assert len(PAIRS) > 60
    assert {"Produce", "Fetch", "Metadata", "JoinGroup", "OffsetCommit"} <= {pair["api"] for pair in PAIRS}
