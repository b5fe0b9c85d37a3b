"""One side of the comparison: sends requests to a broker and records its responses in a comparable form."""

from __future__ import annotations

import socket
import time
import zlib
from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from support.kafka_library import library_class

from logcluster.model.errors import LogClusterError
from logcluster.record.batch import decode_records
from logcluster.record.header import read_header

PATIENCE_S = 60
TIMEOUT_MS = 20_000
UNKNOWN_ID = UUID(int=2**100 + 7)
TRANSIENT_CODES = {14, 15, 16, 51}
"""The coordinator is loading, unavailable or elsewhere, or the previous transaction is still ending."""
NOT_COMPARED = {"error_message", "batch_index_error_message", "documentation", "throttle_time_ms"}
"""Free text, and time."""
CHOSEN_BY_BROKER = {"cluster_id", "port", "client_host", "log_append_time_ms", "transaction_start_time_ms"}
"""Only their presence is compared."""
GENERATED_IDS = {"topic_id": "topic", "producer_id": "producer", "member_id": "member", "leader": "member"}
"""Replaced by the situation in which they first appear."""
ORDERED_BY = ("name", "topic", "topic_name", "group_id", "key", "topic_id", "partition_index", "index", "partition")
COMPARED_IN_FAILURES = {*ORDERED_BY, "error_code", "record_errors"}
"""The other fields of a failed result have no defined value."""
CONTROL_FLAG, APPEND_TIME_FLAG = 0x20, 0x08
message_class = library_class


class Exchange(NamedTuple):
    """A response, and the request that it belongs to."""

    api: str
    situation: str
    version: int
    response: dict[str, Any]


class Session:
    """Runs one case against one broker. The same `seed` and `now_ms` give the same requests.

    Args:
        versions: those that are compared, by API name.
    """

    def __init__(self, port: int, versions: dict[str, range], *, case: str, seed: int, now_ms: int) -> None:
        self.random = Random(f"{case} {seed}")
        self.now_ms = now_ms
        self.exchanges: list[Exchange] = []
        self._port = port
        self._versions = versions
        self._seed = seed
        self._prefix = f"{case.replace('_', '-')}-{now_ms}-{seed}"
        self._name_count = 0
        self._situation = ""
        self._aliases: dict[tuple[str, Any], str] = {}
        self._topic_ids: dict[str, UUID] = {}
        self._socket: socket.socket | None = None

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def new_name(self) -> str:
        self._name_count += 1
        return f"{self._prefix}-{self._name_count:03}"

    def version(self, api: str, situation: str = "", since: int = 0, until: int = 99) -> int:
        """Consecutive seeds go through all versions in the range."""
        versions = [version for version in self._versions[api] if since <= version <= until]
        return versions[(self._seed + zlib.crc32(situation.encode())) % len(versions)]

    def compare(
        self, api: str, situation: str, /, *, since: int = 0, until: int = 99, ignore: str = "", **fields: Any
    ) -> Any:
        """Send a request, and record the response for the comparison, without the fields listed in `ignore`."""
        version, self._situation = self.version(api, situation, since, until), situation
        response = self.call(api, version, **fields)
        self.exchanges.append(Exchange(api, situation, version, _without(self._comparable(response), ignore)))
        return response

    def call(self, api: str, version: int, /, **fields: Any) -> Any:
        """Send a request, and repeat it after transient errors, as clients do."""
        return self.wait(lambda: self._send(api, version, fields), lambda found: not TRANSIENT_CODES & codes(found))

    def wait(self, look: Callable[[], Any], is_done: Callable[[Any], Any]) -> Any:
        deadline_s = time.monotonic() + PATIENCE_S
        while not is_done(found := look()):
            assert time.monotonic() < deadline_s, f"timed out on port {self._port}: {found}"
            time.sleep(0.02)
        return found

    def topic(self, partitions: int = 1, **config: object) -> str:
        """Create a topic, and wait until it can be used."""
        name = self.new_name()
        configs = [{"name": key.replace("_", "."), "value": str(value)} for key, value in config.items()]
        topic = {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": configs}
        (created,) = self.call("CreateTopics", 7, topics=[topic], timeout_ms=TIMEOUT_MS)["topics"]
        assert not created["error_code"], created
        self._topic_ids[name] = created["topic_id"]
        self._aliases["topic", created["topic_id"]] = name
        topics = [{"name": name, "partitions": [{"partition_index": i, "timestamp": -1} for i in range(partitions)]}]
        self.wait(lambda: self.call("ListOffsets", 7, replica_id=-1, topics=topics), lambda found: not codes(found))
        return name

    def named(self, topic: str, key: str = "name") -> dict[str, Any]:
        """The fields that identify a topic; each version of a request uses one of the two."""
        return {key: topic, "topic_id": self._topic_ids.get(topic, UNKNOWN_ID)}

    def settle(self) -> None:
        """Wait until the broker has applied all metadata changes: it applies them in order, so a new topic is last."""
        self.topic()

    def _send(self, api: str, version: int, fields: dict[str, Any]) -> Any:
        request = _build(message_class(f"{api}Request"), fields, version=version)
        request.with_header(correlation_id=1, client_id="differential")
        if self._socket is None:
            self._socket = socket.create_connection(("127.0.0.1", self._port), PATIENCE_S)
        self._socket.sendall(request.encode(header=True, framed=True))
        with self._socket.makefile("rb") as stream:
            try:
                body = stream.read(int.from_bytes(stream.read(4), "big"))
            except TimeoutError:
                pytest.fail(f"no response on port {self._port} to {api} {version}: {self._situation}")
        if not body:
            self.close()
            return {"disconnected": True}
        return _plain(message_class(f"{api}Response").decode(body, version=version, header=True), version)

    def _alias(self, kind: str, value: Any) -> Any:
        if value in (None, "", -1):
            return value
        return self._aliases.setdefault((kind, value), f"{kind} first seen at {self._situation!r}")

    def _comparable(self, value: Any, name: str = "") -> Any:
        if name == "records":
            return self._batches(value)
        if name == "configs" and value:
            return {entry["name"]: tuple(self._comparable(entry).items())[1:] for entry in value}
        if isinstance(value, dict):
            keys = value.keys() & COMPARED_IN_FAILURES if value.get("error_code") else value.keys() - NOT_COMPARED
            return {key: self._comparable(one, key) for key, one in value.items() if key in keys}
        if isinstance(value, list):
            return sorted((self._comparable(one) for one in value), key=_order)
        if name in GENERATED_IDS:
            return self._alias(GENERATED_IDS[name], value)
        return "set" if name in CHOSEN_BY_BROKER and value not in (None, "", -1) else value

    def _batches(self, data: bytes | None) -> list[Any]:
        """Whole batches; Kafka may end a response with part of one, which clients discard."""
        batches = []
        while data and (size_bytes := 12 + int.from_bytes(data[8:12], "big")) <= len(data):
            batch, data = data[:size_bytes], data[size_bytes:]
            header = read_header(batch)
            has_broker_time = header.attributes & (CONTROL_FLAG | APPEND_TIME_FLAG)
            try:
                records = [
                    (one.offset, None if has_broker_time else one.timestamp, one.key, one.value, one.headers)
                    for one in decode_records(batch)
                ]
            except LogClusterError:
                records = ["unreadable"]
            if header.attributes & CONTROL_FLAG:
                records = [record[:3] for record in records]  # the value of a marker is for brokers only
            producer = self._alias("producer", header.producer_id), header.producer_epoch, header.base_sequence
            batches.append((header.base_offset, header.leader_epoch, header.attributes, producer, records))
        return batches


def codes(value: Any) -> set[int]:
    """All error codes in a response, except 0."""
    if isinstance(value, dict):
        own = {one for key, one in value.items() if key.endswith("error_code") and one}
        return own | codes(list(value.values()))
    return {code for one in value for code in codes(one)} if isinstance(value, list) else set()


def _without(value: Any, name: str) -> Any:
    if isinstance(value, dict):
        return {key: _without(one, name) for key, one in value.items() if key not in name.split()}
    return [_without(one, name) for one in value] if isinstance(value, list) else value


def _order(value: Any) -> list[str]:
    """The protocol does not define the order of topics, partitions and members."""
    return (
        [str(value.get(key)) for key in (*ORDERED_BY, "group_instance_id")] if isinstance(value, dict) else [str(value)]
    )


def _build(kind: Any, fields: dict[str, Any], **options: Any) -> Any:
    given = dict(fields)
    for name, value in fields.items():
        if kind.fields[name].is_struct_array() and value is not None:
            given[name] = [_build(kind.fields[name].data_class, one) for one in value]
    return kind(**given, **options)


def _plain(value: Any, version: int) -> Any:
    """A message as dictionaries and lists, with the fields of its version."""
    if isinstance(value, list):
        return [_plain(one, version) for one in value]
    if isinstance(getattr(value, "fields", None), dict):
        names = [name for name, field in value.fields.items() if field.for_version_q(version)]
        return {name: _plain(getattr(value, name), version) for name in names}
    return bytes(value) if isinstance(value, bytearray | memoryview) else value
