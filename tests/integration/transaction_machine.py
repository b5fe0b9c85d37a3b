"""Arbitrary calls of a transactional producer and its transactions, against a model of what counts."""

from __future__ import annotations

import itertools
from contextlib import suppress
from dataclasses import dataclass, field

from client_drivers import ApiMachine, expecting
from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from logcluster import InvalidTransactionState, ProducerFenced

PICKS = st.integers(0, 2)


@dataclass
class Model:
    """A transaction."""

    txn: object
    is_for_preparing: bool
    state: str = "open"
    """Or commit, abort, prepared."""
    values: list[bytes] = field(default_factory=list)


class TransactionMachine(ApiMachine):
    def __init__(self, driver):
        super().__init__(driver)
        self.numbers = itertools.count()
        self.models, self.tokens, self.committed = [], [], []
        self.never_written = set()
        self.producer = self.new_producer()
        self.stack.callback(lambda: self.driver.leave(self.producer))
        self.stack.callback(self.leave_all)

    def new_producer(self):
        return self.driver.enter(self.call(self.client.producer, transactional_id=f"id-of-{self.topic}"))

    def leave_all(self):
        while self.models:
            self.leave(1, is_clean=False)

    def pick(self, index):
        """The open transaction, which is begun if necessary, or one of the latest, which may have ended."""
        if 0 < index <= len(self.models):
            return self.models[-index]
        if not self.has_open():
            self.begin(is_for_preparing=False)
        return self.models[-1]

    def has_open(self):
        return bool(self.models) and self.models[-1].state == "open"

    def end(self, model, state):
        model.state = state
        if state == "commit":
            self.committed += model.values
            self.never_written -= set(model.values)
        assert model.txn.outcome == state

    @rule(is_for_preparing=st.booleans())
    def begin(self, is_for_preparing):
        txn = self.call(self.producer.transaction, prepare=is_for_preparing)
        with expecting(InvalidTransactionState if self.has_open() else None):
            self.driver.enter(txn)
            self.models.append(Model(txn, is_for_preparing))

    @rule(index=PICKS, way=st.sampled_from(["send", "send_nowait", "send_many"]))
    def send(self, index, way):
        model, value = self.pick(index), b"%d" % next(self.numbers)
        with expecting(None if model.state == "open" else InvalidTransactionState):
            self.call(getattr(model.txn, way), self.topic, [value] if way == "send_many" else value)
            model.values.append(value)
        if model.is_for_preparing or model.state != "open":
            self.never_written.add(value)

    @rule(index=PICKS, outcome=st.sampled_from(["commit", "abort"]))
    def decide(self, index, outcome):
        model = self.pick(index)
        with expecting(None if model.state in {"open", outcome} else InvalidTransactionState):
            self.call(getattr(model.txn, outcome))
        if model.state == "open":
            self.end(model, outcome)

    @rule(index=PICKS, is_clean=st.booleans())
    def leave(self, index, is_clean):
        model = self.pick(index)
        self.driver.leave(model.txn, None if is_clean else KeyError())
        self.models.remove(model)
        if model.state == "open":
            self.end(model, "commit" if is_clean else "abort")

    @rule()
    def prepare(self):
        if not self.has_open():
            self.begin(is_for_preparing=True)
        self.send(0, "send")
        model = self.models[-1]
        with expecting(None if model.is_for_preparing else InvalidTransactionState):
            self.tokens.append(Model(self.call(model.txn.prepare), True, "prepared", model.values))
            model.state = "prepared"

    @precondition(lambda self: self.tokens)
    @rule(index=PICKS, outcome=st.sampled_from(["commit", "abort"]))
    def resume(self, index, outcome):
        model = self.tokens[index % len(self.tokens)]
        with expecting(None if model.state == "prepared" else InvalidTransactionState):
            self.call(getattr(self.call(self.client.resume, model.txn), outcome))
            model.state = outcome
            if outcome == "commit":
                self.committed += model.values
                self.never_written -= set(model.values)

    @rule()
    def send_outside(self):
        with expecting(InvalidTransactionState):
            self.call(self.producer.send, self.topic, b"outside")

    @rule()
    def fence(self):
        """Another instance starts; the old one can commit nothing."""
        self.send(0, "send")
        old, self.producer = self.producer, self.new_producer()
        with expecting(ProducerFenced):
            self.call(self.models[-1].txn.commit)
        self.end(self.models[-1], "abort")
        self.leave_all()
        with suppress(ProducerFenced):
            self.driver.leave(old)

    def finish(self):
        self.leave_all()
        for index, model in enumerate(self.tokens):
            if model.state == "prepared":
                self.resume(index, "abort")
        assert not self.never_written & set(self.values(self.topic, "read_uncommitted"))
        assert sorted(self.values(self.topic, "read_committed")) == sorted(self.committed)
