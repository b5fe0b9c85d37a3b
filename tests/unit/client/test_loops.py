"""How a loop has ended is recognized on this version of Python, also after the interpreter has specialized it."""

import asyncio
from contextlib import suppress
from itertools import islice

from logcluster.client.fetching.loops import Loop, is_stepped_by_loop
from logcluster.client.resumable import Resumable

ROUNDS = 200


def numbers(loop):
    def generate():
        loop.is_left = not is_stepped_by_loop()
        loop.has_begun = True
        yield from range(3)

    loop.watch(iterator := generate())
    return iterator


def async_numbers(loop):
    async def generate(_renew):
        loop.has_begun = True
        yield 0

    loop.watch(iterator := Resumable(generate))
    return iterator


def use(loop, ending):
    if ending == "next":
        return next(numbers(loop)), [*islice(numbers(loop), 2)]
    if ending == "comprehension":
        return [1 / number for number in numbers(loop)]
    for number in numbers(loop):
        if ending == "break":
            break
        if ending == "return":
            return number
        with suppress(KeyError):
            return 1 / number
    return None


async def use_async(loop, ending):
    if ending == "next":
        return await anext(async_numbers(loop))
    if ending == "comprehension":
        return [1 / number async for number in async_numbers(loop)]
    async for number in async_numbers(loop):
        if ending == "break":
            break
        if ending == "return":
            return number
        with suppress(KeyError):
            return 1 / number
    return None


EXPECTED = {"break": True, "return": True, "next": True, "exception": False, "comprehension": False}


def test_blocking_loops():
    for ending, is_left in [*EXPECTED.items()] * ROUNDS:
        with suppress(ZeroDivisionError):
            use(loop := Loop(), ending)
        assert loop.is_left == is_left, ending


def test_asynchronous_loops():
    async def main():
        for ending, is_left in [*EXPECTED.items()] * ROUNDS:
            with suppress(ZeroDivisionError):
                await use_async(loop := Loop(), ending)
            assert loop.is_left == is_left, ending

    asyncio.run(main())
