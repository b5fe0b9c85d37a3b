"""Cases for transactions, with explicit partitions and with those of KIP-890."""

from __future__ import annotations

from typing import Any

from differential_batches import TRANSACTIONAL, batch, fetch, list_offsets, produce, some_records
from differential_groups import committed
from differential_session import Session


class Producer:
    """A transactional producer. `is_implicit`: partitions join the transaction with their first batch (KIP-890)."""

    def __init__(self, session: Session, *, is_implicit: bool) -> None:
        self.session = session
        self.is_implicit = is_implicit
        self.suffix = " (KIP-890)" if is_implicit else ""
        self.name = session.new_name()
        self.sequence = 0
        self.init("new transactional ID")

    def init(self, situation: str) -> None:
        found = self.session.compare(
            "InitProducerId",
            situation,
            transactional_id=self.name,
            transaction_timeout_ms=120_000,
            ignore="producer_epoch",
        )
        self.producer_id, self.epoch, self.sequence = found["producer_id"], found["producer_epoch"], 0

    def identity(self, **changes: Any) -> dict[str, Any]:
        return {"transactional_id": self.name, "producer_id": self.producer_id, "producer_epoch": self.epoch, **changes}

    def add(self, situation: str, topic: str, partitions: Any = (0,), **changes: Any) -> None:
        fields = {**self.identity(**changes), "topics": [{"name": topic, "partitions": list(partitions)}]}
        self.session.compare(
            "AddPartitionsToTxn", situation, **{f"v3_and_below_{key}": one for key, one in fields.items()}
        )

    def send(
        self, situation: str, topic: str, *, epoch: int | None = None, flags: int = TRANSACTIONAL, **fields: Any
    ) -> None:
        records = some_records(self.session)
        data = batch(
            records, flags=flags, producer=(self.producer_id, self.epoch if epoch is None else epoch, self.sequence)
        )
        fields = {"transactional_id": self.name, **({"since": 12} if self.is_implicit else {"until": 11}), **fields}
        found = produce(self.session, situation + self.suffix, topic, data, **fields)
        if "responses" in found and not found["responses"][0]["partition_responses"][0]["error_code"]:
            self.sequence += len(records)

    def commit_offset(self, situation: str, group: str, topic: str, offset: int, **changes: Any) -> None:
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": offset}]}]
        versions = {"since": 5} if self.is_implicit else {"until": 4}
        fields = {**versions, **self.identity(**changes)}
        self.session.compare("TxnOffsetCommit", situation + self.suffix, group_id=group, topics=topics, **fields)

    def end(self, situation: str, *, commits: bool, **changes: Any) -> None:
        """End the transaction, and wait for its markers."""
        session, versions = self.session, {"since": 5} if self.is_implicit else {"until": 4}
        found = session.compare(
            "EndTxn", situation + self.suffix, committed=commits, **self.identity(**changes), **versions
        )
        if self.is_implicit and not found["error_code"] and found["producer_epoch"] != self.epoch:
            self.epoch, self.sequence = found["producer_epoch"], 0
        session.wait(
            lambda: session.call("DescribeTransactions", 0, transactional_ids=[self.name])["transaction_states"][0],
            lambda state: not state["transaction_state"].startswith("Prepare"),
        )


def _transactions(session: Session, *, is_implicit: bool) -> None:
    topic, group = session.topic(2), session.new_name()
    producer = Producer(session, is_implicit=is_implicit)
    for number in range(4):
        if not is_implicit:
            producer.add("valid partition", topic)
            session.compare("AddOffsetsToTxn", "valid group", **producer.identity(), group_id=group)
        for _ in range(session.random.randint(1, 2)):
            producer.send("in a transaction", topic)
        producer.commit_offset("in a transaction", group, topic, number)
        level = session.random.randint(0, 1)
        fetch(session, "open transaction" + producer.suffix, topic, isolation_level=level)
        list_offsets(session, "open transaction", topic, -1, isolation_level=level, since=2)
        committed(session, "pending offset", group, topic, require_stable=bool(level))
        session.compare("DescribeTransactions", "open transaction", transactional_ids=[producer.name], ignore="topics")
        commits, epoch = session.random.random() < 0.5, producer.epoch
        producer.end("open transaction", commits=commits)
        if number == 3:
            producer.end("retry", commits=commits, producer_epoch=epoch)
            producer.end("retry with the other outcome", commits=not commits, producer_epoch=epoch)
        fetch(session, "ended transactions" + producer.suffix, topic, isolation_level=1)
        committed(session, "after a transaction", group, topic, require_stable=True)


def explicit_transactions(session: Session) -> None:
    _transactions(session, is_implicit=False)


def implicit_transactions(session: Session) -> None:
    _transactions(session, is_implicit=True)


def misused_transactions(session: Session) -> None:
    for situation, fields in {
        "empty transactional ID": {"transactional_id": ""},
        "timeout of 0": {"transaction_timeout_ms": 0},
        "timeout above the maximum": {"transaction_timeout_ms": 10**9},
        "producer ID without an epoch": {"producer_id": 5, "since": 3},
    }.items():
        fields = {"transactional_id": session.new_name(), "transaction_timeout_ms": 60_000, **fields}
        session.compare("InitProducerId", situation, **fields)
    session.compare("DescribeTransactions", "unknown ID", transactional_ids=[session.new_name()])
    topic, group = session.topic(), session.new_name()
    for is_implicit in (False, True):
        Producer(session, is_implicit=is_implicit).end("commit without a transaction", commits=True)
        Producer(session, is_implicit=is_implicit).end("abort without a transaction", commits=False)
        for situation, changes in {
            "unknown transactional ID": {"transactional_id": session.new_name()},
            "wrong producer ID": {"producer_id": 2**40},
            "future epoch": {"producer_epoch": 77},
        }.items():
            producer = Producer(session, is_implicit=is_implicit)
            if not is_implicit:
                producer.add(situation, topic, **changes)
                session.compare("AddOffsetsToTxn", situation, **producer.identity(**changes), group_id=group)
            producer.commit_offset(situation, group, topic, 1, **changes)
            producer.end(situation, commits=True, **changes)
    producer = Producer(session, is_implicit=False)
    producer.send("partition that was not added", topic)
    producer.commit_offset("group that was not added", group, topic, 1)
    producer.add("unknown partition", topic, (0, 5))
    producer.add("unknown topic", session.new_name())
    producer.add("valid partition", topic)
    producer.send("transactional batch without a transactional ID", topic, transactional_id=None)
    producer.send("in a transaction", topic)
    producer.send("plain batch in a transaction", topic, flags=0, transactional_id=None)
    producer.send("transactional batch with acks=1", topic, acks=1)
    producer.end("open transaction", commits=False)


def fenced_producers(session: Session) -> None:
    for is_implicit in (False, True):
        topic, producer = session.topic(), Producer(session, is_implicit=is_implicit)
        if not is_implicit:
            producer.add("valid partition", topic)
        producer.send("in a transaction", topic)
        old = {"producer_epoch": producer.epoch}
        producer.init("ID with an open transaction")
        session.wait(
            lambda topic=topic: session.call(
                "ListOffsets",
                7,
                replica_id=-1,
                isolation_level=1,
                topics=[{"name": topic, "partitions": [{"timestamp": -1}]}],
            ),
            lambda found: found["topics"][0]["partitions"][0]["offset"] > 0,
        )
        list_offsets(session, "transaction aborted by a new producer", topic, -1, isolation_level=1, since=2)
        producer.send("fenced producer", topic, epoch=old["producer_epoch"])
        producer.add("fenced producer", topic, **old)
        producer.commit_offset("fenced producer", session.new_name(), topic, 1, **old)
        producer.end("fenced producer", commits=True, **old)


CASES = (explicit_transactions, implicit_transactions, misused_transactions, fenced_producers)
