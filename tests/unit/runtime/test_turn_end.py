"""What waits for the end of a turn is done once, by itself or when somebody says that nothing more will come."""

from __future__ import annotations

import asyncio

from logcluster.runtime.turn_end import TurnEnd


async def test_it_is_done_in_the_next_turn_by_itself() -> None:
    end, done = TurnEnd(), list[str]()
    end.add(lambda: done.append("first"))
    end.add(lambda: done.append("second"))
    assert not done
    await asyncio.sleep(0)
    assert done == ["first", "second"]
    await asyncio.sleep(0)
    assert done == ["first", "second"]


async def test_it_is_done_at_once_when_nothing_more_will_come() -> None:
    end, done = TurnEnd(), list[str]()

    def first() -> None:
        done.append("first")
        end.add(lambda: done.append("of the next turn"))

    end.add(first)
    end.run()
    assert done == ["first"]
    await asyncio.sleep(0)
    assert done == ["first", "of the next turn"]


async def test_one_that_fails_holds_up_nobody_and_is_told_of() -> None:
    end, done = TurnEnd(), list[str]()
    told: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context["exception"]))
    error = ValueError()

    def fail() -> None:
        raise error

    end.add(fail)
    end.add(lambda: done.append("second"))
    end.run()
    assert (done, told) == (["second"], [error])


async def test_all_stages_run_in_one_turn_and_messages_leave_before_blocking_work() -> None:
    end, done = TurnEnd(), list[str]()

    def append() -> None:
        done.append("append")
        end.add_last(sync)
        end.add(lambda: done.append("replicate"))

    def sync() -> None:
        done.append("sync")
        end.add(lambda: done.append("report"))
        end.add_first(lambda: done.append("next append"))

    end.add(lambda: done.append("earlier message"))
    end.add_first(append)
    await asyncio.sleep(0)
    assert done == ["append", "earlier message", "replicate", "sync", "report"]
    await asyncio.sleep(0)
    assert done[5:] == ["next append"]


async def test_a_callback_may_send_the_waiting_messages() -> None:
    end, done = TurnEnd(), list[str]()
    end.add(end.run)
    end.add(lambda: done.append("once"))
    end.run()
    assert done == ["once"]
