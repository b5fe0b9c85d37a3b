"""Arbitrary calls of a group consumer, against a model of its position and its committed offset."""

from __future__ import annotations

from client_drivers import ENDINGS, PATIENCE_MS, ApiMachine, error_of, expecting
from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from logcluster import InvalidRequest

COUNTS = st.integers(1, 3)
NEVER_MS = 3_600_000


def commits_by_itself(machine):
    return not machine.is_transactional


class Batches:
    """Leaves the only reference to the iterator to the loop, as `for batch in consumer.batches()` does."""

    def __init__(self, consumer, count):
        self.consumer, self.count = consumer, count

    def __iter__(self):
        return self.consumer.batches(max_records=self.count, max_wait_ms=PATIENCE_MS)

    __aiter__ = __iter__


class GroupMachine(ApiMachine):
    def __init__(self, driver):
        super().__init__(driver)
        self.group = f"group-of-{self.topic}"
        self.end = self.position = self.committed = 0
        self.done = 0
        """Below this offset the application has finished; the records from here to `position` are in its hands."""
        self.is_transactional = False
        self.awaits_transaction = True
        """The client has a transactional producer, so a failure leaves the records for a first transaction."""
        self.results, self.dead = [], []
        self.results_topic = self.create_topic()
        self.producer = self.open(self.call(self.client.producer, transactional_id="group-machine"))
        options = {"group": self.group, "start": "earliest", "auto_commit_interval_ms": NEVER_MS}
        self.consumer = self.open(self.call(self.client.consumer, self.topic, **options))
        self.wait_for_assignment()

    def wait_for_assignment(self):
        self.eventually(lambda: list(self.call(self.consumer.positions).values()), [self.position])

    def need(self, count):
        if self.position + count > self.end:
            self.produce(self.position + count - self.end)

    @rule(count=st.integers(1, 8))
    def produce(self, count):
        self.call(self.writer.send_many, self.topic, [b"%d" % offset for offset in range(self.end, self.end + count)])
        self.end += count

    @rule(way=st.sampled_from(["read", "loop", "batches"]), count=COUNTS)
    def take(self, way, count):
        self.need(count)
        if way == "read":
            records = self.call(self.consumer.read, count, timeout_ms=PATIENCE_MS)
        elif way == "batches":
            records = self.driver.first(Batches(self.consumer, count))
        else:
            records = [self.driver.first(self.consumer)]
        assert 1 <= len(records) <= count
        self.done, self.position = self.position, self.position + len(records)
        assert [record.offset for record in records] == list(range(self.done, self.position))

    @rule()
    def commit(self):
        with expecting(InvalidRequest if self.is_transactional else None):
            self.call(self.consumer.commit)
            self.done = self.committed = self.position

    @precondition(commits_by_itself)
    @rule(distance=st.integers(-3, 3))
    def seek_and_commit(self, distance):
        self.call(self.consumer.read, 0)  # finishes what is in hand
        self.position = min(max(self.position + distance, 0), self.end)
        self.call(self.consumer.seek, self.position)
        self.commit()

    @rule()
    def pause(self):
        self.need(1)
        self.call(self.consumer.pause)
        assert self.call(self.consumer.read, 1, timeout_ms=5) == []
        self.done = self.position
        self.call(self.consumer.resume)

    @precondition(commits_by_itself)
    @rule(
        form=st.sampled_from(["coroutine", "plain"]),
        before=st.integers(0, 2),
        failure=ENDINGS,
        on_error=st.sampled_from(["stop", "skip", "dead-letter", "retry"]),
    )
    def process(self, form, before, failure, on_error):
        """Handle some records, then one whose first attempt may fail, and stop at the one after it."""
        self.need(before + 2)
        failing = self.position + before
        consumer = getattr(self.consumer, "_target", self.consumer)  # a coroutine must not call the blocking client
        error = error_of(failure)
        seen = []

        def plain(record):
            seen.append(record.offset)
            if record.offset > failing:
                consumer.stop()
            elif record.offset == failing and error and seen.count(failing) == 1:
                if failure == "misuse":
                    consumer.process(None).send(None)
                raise error

        async def coroutine(record):
            plain(record)

        is_raised = failure == "misuse" or (error and on_error == "stop")
        with expecting(type(error) if is_raised else None):
            handler = plain if form == "plain" and self.driver.has_threads else coroutine
            self.call(self.consumer.process, handler, on_error=on_error)
        self.awaits_transaction = False
        again = [failing] if error and on_error == "retry" else []
        assert seen == [*range(self.position, failing + 1), *([] if is_raised else [*again, failing + 1])]
        self.done = self.position = failing if is_raised else failing + 2
        if not is_raised:
            if error and on_error == "dead-letter":
                self.dead.append((failing, type(error).__name__))
            self.reopen(is_clean=True)

    @rule(count=COUNTS, ending=st.sampled_from(["commit", "abort", "raise"]))
    def transact(self, count, ending):
        self.take("read", count)
        values = [b"%d" % offset for offset in range(self.done, self.position)]
        with (
            expecting(KeyError if ending == "raise" else None),
            self.block(self.call(self.producer.transaction, self.consumer)) as txn,
        ):
            self.call(txn.send_many, self.results_topic, values)
            if ending == "abort":
                self.call(txn.abort)
            elif ending == "raise":
                raise KeyError
        self.is_transactional = True
        if ending == "commit":
            self.results += values
            self.committed = self.position
        self.done = self.position = self.committed

    @rule(is_clean=st.booleans())
    def reopen(self, is_clean):
        self.driver.leave(self.consumer, None if is_clean else KeyError())
        if not self.is_transactional and (is_clean or not self.awaits_transaction):
            self.committed = self.done
        self.done = self.position = self.committed
        self.is_transactional, self.awaits_transaction = False, True
        self.driver.enter(self.consumer)
        self.eventually(lambda: self.call(self.consumer.position, 0) if self.consumer.assignment else None, self.done)

    @rule(
        mistake=st.sampled_from(
            [
                lambda self: self.call(self.consumer.process, lambda: None, on_error="skip"),
                lambda self: self.call(self.consumer.process, print, on_error="ignore"),
                lambda self: self.call(self.consumer.process, print, concurrency="many"),
                lambda self: self.call(self.consumer.commit, {7: 0}),
                lambda self: self.call(self.consumer.seek, "somewhere"),
                lambda self: self.driver.enter(self.consumer),
            ]
        )
    )
    def misuse(self, mistake):
        with expecting(InvalidRequest):
            mistake(self)

    def finish(self):
        self.reopen(is_clean=False)
        self.take("read", 1)
        assert self.values(self.results_topic, "read_committed") == self.results
        if self.dead:
            assert [(offset, error.split(":")[0]) for offset, error in self.letters(self.group)] == sorted(self.dead)
