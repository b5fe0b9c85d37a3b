"""Arbitrary calls of a queue, its deliveries and `txn.ack`, against a model of what becomes of each job."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from dataclasses import dataclass

from client_drivers import ENDINGS, PATIENCE_MS, TEXT_BY_NAME, TEXTS, ApiMachine, error_of, expecting
from hypothesis import strategies as st
from hypothesis.stateful import initialize, precondition, rule

from logcluster import InvalidRecordState, InvalidRequest, InvalidTransactionState

GROUP = "workers"
FAILURES_MAX = 2
METHODS = st.sampled_from(["nack", "reject", "ack"])
CALL = st.tuples(METHODS, TEXTS)
EXPLICIT = st.tuples(CALL) | st.tuples(CALL, CALL) | st.just(())
PICKS = st.integers(0, 3)


@dataclass
class Job:
    """The model of a record."""

    state: str = "ready"
    """Or held, accepted, dead."""
    failure_count: int = 0
    error_class: str = ""


@dataclass
class Taken:
    """The model of a delivery."""

    delivery: object
    job: Job
    outcome: str | None = None

    def end(self, outcome, *, error_class="", is_failure=True):
        """Apply an outcome if it is the first; returns the error of an explicit call."""
        if self.outcome is not None:
            return None if outcome == self.outcome else InvalidRecordState
        self.outcome, job = outcome, self.job
        if outcome == "ack":
            job.state = "accepted"
        else:
            job.failure_count += is_failure
            job.error_class = error_class
            job.state = "dead" if outcome == "reject" or job.failure_count >= FAILURES_MAX else "ready"
        return None

    def end_automatically(self, error):
        if error is None:
            self.end("ack")
        else:
            self.end("nack", error_class=type(error).__name__, is_failure=not isinstance(error, InvalidRequest))


def options_of(method, text):
    return {} if method == "ack" else {"reason": TEXT_BY_NAME[text]}


class QueueMachine(ApiMachine):
    def __init__(self, driver, *, retry_delay_ms=1):
        super().__init__(driver)
        config = {"queue.delivery.count.limit": FAILURES_MAX, "queue.retry.delays.ms": str(retry_delay_ms)}
        self.call(self.client.admin.alter_group_config, GROUP, config)
        self.jobs, self.taken, self.results = [], [], []
        self.results_topic = self.create_topic()
        self.producer = self.open(self.call(self.client.producer, transactional_id="queue-machine"))

    @initialize(prefetch=st.sampled_from([None, 1, 10]))
    def start(self, prefetch):
        self.queue = self.open(self.call(self.client.queue, self.topic, group=GROUP, prefetch=prefetch))

    def note(self, delivery):
        job = self.jobs[delivery.offset]
        assert (job.state, job.failure_count) == ("ready", delivery.failure_count), f"{job} is not what was delivered"
        job.state = "held"
        self.taken.append(Taken(delivery, job))
        return self.taken[-1]

    def has_ready(self):
        return any(job.state == "ready" for job in self.jobs)

    def need_ready(self):
        if not self.has_ready():
            self.produce(1)

    def pick(self, index):
        """A new delivery, or one of the latest, which may have an outcome already."""
        if index == 0 or index > len(self.taken):
            self.take("read")
            index = 1
        return self.taken[-index]

    @rule(count=st.integers(1, 3))
    def produce(self, count):
        self.call(self.writer.send_many, self.topic, [b"job"] * count)
        self.jobs += [Job() for _ in range(count)]

    @rule(way=st.sampled_from(["read", "loop", "batches"]))
    def take(self, way):
        self.need_ready()
        if way == "read":
            deliveries = self.call(self.queue.read, 2, timeout_ms=PATIENCE_MS)
        elif way == "batches":
            deliveries = self.driver.first(self.call(self.queue.batches, max_wait_ms=PATIENCE_MS))
        else:
            deliveries = [self.driver.first(self.queue)]
        assert deliveries, "a job is lost"
        for delivery in deliveries:
            self.note(delivery)

    @rule(index=PICKS, method=METHODS, text=TEXTS)
    def settle(self, index, method, text):
        self.settle_one(self.pick(index), method, text)

    def settle_one(self, taken, method, text):
        with expecting(taken.end(method)):
            self.call(getattr(taken.delivery, method), **options_of(method, text))

    @rule(count=st.integers(0, 3), method=METHODS, text=TEXTS)
    def settle_many(self, count, method, text):
        chosen = self.taken[::-1][:count]
        refusals = [taken.end(method) for taken in chosen]
        with expecting(InvalidRecordState if any(refusals) else None):
            self.call(getattr(self.queue, method), [taken.delivery for taken in chosen], **options_of(method, text))

    @rule(index=PICKS)
    def renew(self, index):
        taken = self.pick(index)
        with nullcontext() if taken.outcome is None else suppress(InvalidRecordState):
            self.call(taken.delivery.renew)

    @rule(index=PICKS, explicit=EXPLICIT, ending=ENDINGS)
    def use_block(self, index, explicit, ending):
        taken = self.pick(index)
        error = error_of(ending)
        with expecting(error and type(error)), self.block(taken.delivery):
            for method, text in explicit:
                self.settle_one(taken, method, text)
            if ending == "misuse":
                self.call(taken.delivery.nack, delay_ms="soon")
            elif error:
                raise error
        taken.end_automatically(error)

    @rule(explicit=EXPLICIT)
    def use_block_of_new_delivery(self, explicit):
        """The most common use, which the general rule draws too seldom."""
        self.use_block(0, explicit, "return")

    @rule(form=st.sampled_from(["coroutine", "plain", "lambda"]), explicit=EXPLICIT, ending=ENDINGS)
    def process(self, form, explicit, ending):
        """Handle one job."""
        self.need_ready()
        error = error_of(ending)
        queue = getattr(self.queue, "_target", self.queue)  # a coroutine must not call the blocking client
        seen, refusals = [], []

        def calls(delivery):
            seen.append(delivery)
            queue.stop()
            for method, text in explicit:
                yield lambda: getattr(delivery, method)(**options_of(method, text))  # noqa: B023

        def plain(delivery):
            for call in calls(delivery):
                refusals.append(InvalidRecordState)
                with suppress(InvalidRecordState):
                    refusals[-1] = call()
            if ending == "misuse":
                delivery.nack(delay_ms="soon")
            elif error:
                raise error

        async def coroutine(delivery):
            for call in calls(delivery):
                refusals.append(InvalidRecordState)
                with suppress(InvalidRecordState):
                    refusals[-1] = await call()
            if ending == "misuse":
                await delivery.nack(delay_ms="soon")
            elif error:
                raise error

        handlers = {"coroutine": coroutine, "plain": plain, "lambda": lambda delivery: coroutine(delivery)}
        with expecting(InvalidRequest if ending == "misuse" else None):
            self.call(self.queue.process, handlers[form if self.driver.has_threads else "coroutine"])
        (delivery,) = seen
        taken = self.note(delivery)
        assert refusals == [taken.end(method) for method, _ in explicit]
        taken.end_automatically(error)
        self.taken.remove(taken)  # a handler's delivery is not the driver's kind of object
        self.reopen()

    @rule(index=PICKS, ending=st.sampled_from(["commit", "abort", "raise", "nested"]), is_in_block=st.booleans())
    def transact(self, index, ending, is_in_block):
        taken = self.pick(index)
        value = b"%d" % taken.delivery.offset
        error_type = {"raise": KeyError, "nested": InvalidTransactionState}.get(ending)
        with (
            expecting(error_type if taken.outcome is None else InvalidRecordState),
            self.block(taken.delivery) if is_in_block else nullcontext(),
            self.block(self.call(self.producer.transaction)) as txn,
        ):
            self.call(txn.send, self.results_topic, value)
            self.call(txn.ack, taken.delivery)
            if ending == "abort":
                self.call(txn.abort)
            elif ending == "nested":
                self.driver.enter(self.call(self.producer.transaction))
            elif ending == "raise":
                raise KeyError
        if taken.outcome is None:
            self.taken.remove(taken)  # later calls race with the end of the transaction on its way to the leader
            if ending == "commit":
                self.results.append(value)
                taken.end("ack")
            else:
                taken.end("nack", error_class="KeyError", is_failure=ending == "raise" and is_in_block)

    @rule()
    def reopen(self):
        self.driver.leave(self.queue)
        for taken in self.taken:
            taken.end("nack", is_failure=False)
            with expecting(InvalidRequest):
                self.call(taken.delivery.ack)
        self.taken = []
        self.driver.enter(self.queue)

    @precondition(lambda self: self.jobs)
    @rule(
        mistake=st.sampled_from(
            [
                lambda self: self.call(self.queue.process, lambda: None),
                lambda self: self.call(self.queue.process, lambda delivery: (yield)),
                lambda self: self.call(self.queue.process, print, concurrency=0),
                lambda self: self.call(self.queue.read, -1),
                lambda self: self.call(self.queue.ack, [b"job"]),
                lambda self: self.call(self.queue.ack, [self.pick(1).delivery, None]),
                lambda self: self.call(self.pick(1).delivery.nack, delay_ms=-1),
                lambda self: self.driver.enter(self.queue),
            ]
        )
    )
    def misuse(self, mistake):
        with expecting(InvalidRequest):
            mistake(self)

    def finish(self):
        if not self.jobs:
            return
        while self.has_ready():
            self.take("read")
        self.call(self.queue.ack, [taken.delivery for taken in self.taken if taken.outcome is None])
        self.eventually(self.depth, 0)
        dead = {offset: job.error_class for offset, job in enumerate(self.jobs) if job.state == "dead"}
        letters = self.letters(GROUP)
        assert [offset for offset, _ in letters] == list(dead)
        assert all(error.startswith(dead[offset]) for offset, error in letters)
        assert self.values(self.results_topic, "read_committed") == self.results

    def depth(self):
        described = self.call(self.client.admin.queues.describe, GROUP)
        return sum(one.depth for one in described.partitions if one.topic == self.topic)
