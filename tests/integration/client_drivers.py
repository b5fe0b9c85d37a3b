"""One way to call the asynchronous and the blocking client step by step, for the state machines of the public API."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import sys
import time
from contextlib import ExitStack, contextmanager

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine

import logcluster
import logcluster.sync
from logcluster_sim.world import World, WorldOptions

PATIENCE_MS = 60_000
"""Only a failing test waits this long."""
_numbers = itertools.count()


class Unprintable(Exception):
    def __str__(self):
        raise ValueError("no text")


TEXT_BY_NAME = {"empty": "", "plain": "plain", "surrogate": "cut \ud83d", "nul": "a\0b", "huge": "x" * 2_000_000}
TEXTS = st.sampled_from(list(TEXT_BY_NAME))
ENDINGS = st.just("return") | st.just("misuse") | st.sampled_from(["unprintable", *TEXT_BY_NAME])
"""How a handler or block ends: normally, with a usage error, or with an exception that has such a text."""


def error_of(ending):
    """The exception of an ending; for a usage error, one of the class that the client raises."""
    if ending in TEXT_BY_NAME:
        return ValueError(TEXT_BY_NAME[ending])
    return {"return": None, "misuse": logcluster.InvalidRequest(), "unprintable": Unprintable()}[ending]


class BlockingDriver:
    """Calls `logcluster.sync` directly."""

    has_threads = True

    def __init__(self, bootstrap):
        self.client = self.enter(logcluster.sync.connect(bootstrap, connect_timeout_ms=PATIENCE_MS))

    def call(self, function, *arguments, **options):
        return function(*arguments, **options)

    def enter(self, context):
        return context.__enter__()

    def leave(self, context, error=None):
        context.__exit__(None if error is None else type(error), error, None)

    def first(self, iterable):
        return next(iter(iterable))

    def all(self, iterable):
        return list(iterable)

    def sleep_ms(self, delay_ms):
        time.sleep(delay_ms / 1000)

    def close(self):
        self.leave(self.client)


class AsyncDriver:
    """Runs each call of the asynchronous client to its end on one event loop."""

    has_threads = True

    def __init__(self, bootstrap):
        self._runner = asyncio.Runner()
        self.client = self.enter(logcluster.connect(bootstrap, connect_timeout_ms=PATIENCE_MS))

    def _run(self, work):
        return self._runner.run(work)

    def call(self, function, *arguments, **options):
        async def run():
            async with asyncio.timeout(2 * PATIENCE_MS / 1000):
                result = function(*arguments, **options)
                return await result if inspect.iscoroutine(result) else result

        return self._run(run())

    def enter(self, context):
        return self.call(context.__aenter__)

    def leave(self, context, error=None):
        self.call(context.__aexit__, None if error is None else type(error), error, None)

    def first(self, iterable):
        async def first():
            async for item in iterable:
                return item

        return self.call(first)

    def all(self, iterable):
        async def collect():
            return [item async for item in iterable]

        return self.call(collect)

    def sleep_ms(self, delay_ms):
        self.call(asyncio.sleep, delay_ms / 1000)

    def close(self):
        self.leave(self.client)
        self._runner.close()


class SimulatedDriver(AsyncDriver):
    """The asynchronous client with a broker in this process, in virtual time: a test can change the broker's code."""

    has_threads = False

    def __init__(self, settings):
        self._world = World(1, WorldOptions(brokers=1, settings=settings))
        self._run(self._world.start())
        self.client = self.enter(self.call(self._world.connect, self._world.driver))

    def _run(self, work):
        loop = self._world.loop
        return loop.run_until_complete(loop.create_task(work, context=self._world.driver.context.copy()))

    def close(self):
        self._world.run(lambda: self.client.__aexit__(None, None, None))


class ApiMachine(RuleBasedStateMachine):
    """A state machine with a topic of its own; `finish` compares the cluster with the model after the last step."""

    def __init__(self, driver):
        super().__init__()
        self.driver, self.client, self.call = driver, driver.client, driver.call
        self.stack = ExitStack()
        self.topic = self.create_topic()
        self.writer = self.open(self.call(self.client.producer))

    def create_topic(self):
        name = f"topic-{next(_numbers)}"
        self.call(self.client.admin.create_topic, name, partitions=1)
        return name

    def open(self, context):
        self.driver.enter(context)
        self.stack.callback(self.driver.leave, context)
        return context

    @contextmanager
    def block(self, context):
        """`with` or `async with`."""
        entered = self.driver.enter(context)
        try:
            yield entered
        except Exception as error:
            self.driver.leave(context, error)
            raise
        self.driver.leave(context)

    def eventually(self, look, expected):
        for _ in range(PATIENCE_MS // 20):
            if (found := look()) == expected:
                return
            self.driver.sleep_ms(20)
        assert found == expected

    def values(self, topic, isolation):
        """What a new reader gets of a topic; the marker at the end is readable when all transactions have ended."""
        self.call(self.writer.send, topic, b"end")
        values = []
        with self.block(self.call(self.client.consumer, topic, start="earliest", isolation=isolation)) as consumer:
            while b"end" not in values:
                (record,) = self.call(consumer.read, 1, timeout_ms=PATIENCE_MS)
                values.append(record.value)
        return values[:-1]

    def letters(self, group):
        """The errors of this topic's dead letters, by offset."""
        try:
            letters = self.driver.all(self.call(self.client.dead_letters.read, group))
        except logcluster.UnknownTopicOrPartition:
            return []
        return sorted((one.history.offset, one.history.error) for one in letters if one.history.topic == self.topic)

    def finish(self):
        """Check the final state."""

    def teardown(self):
        with self.stack:
            if sys.exception() is None:
                self.finish()


@contextmanager
def expecting(error_type):
    """The block raises exactly this kind of error; None: nothing."""
    try:
        yield
    except Exception as error:
        if error_type is None or not isinstance(error, error_type):
            raise
    else:
        assert error_type is None, f"{error_type.__name__} was not raised"
