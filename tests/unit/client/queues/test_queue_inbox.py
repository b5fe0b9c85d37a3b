"""How much a worker fetches ahead when nobody has said it."""

import asyncio
from collections import deque

from logcluster.client.queue.inbox import Inbox

RECORDS = 200


async def asked_by(work_ms: int, prefetch: int | None = None) -> list[int]:
    """What is asked for, by a worker that takes so long for each record, of brokers that always have more."""
    inbox = Inbox(prefetch)
    asked: list[int] = []
    came_ms: deque[int] = deque()
    for now_ms in range(0, RECORDS * work_ms, work_ms):
        if came_ms:
            inbox.waited(now_ms - came_ms[0])
        while inbox._is_low:
            asked.append(await inbox.room(1))
            came_ms.extend([now_ms] * asked[-1])
            inbox.put([object()] * asked[-1], asked=asked[-1])  # type: ignore[list-item]
        came_ms.popleft()
        inbox.take(1)
    return asked


def test_who_is_quick_asks_seldom_and_who_is_slow_leaves_records_to_others() -> None:
    quick, slow = asyncio.run(asked_by(5)), asyncio.run(asked_by(100))
    assert len(quick) < RECORDS / 3 and max(quick) <= 16
    assert len(slow) > RECORDS * 0.9 and max(slow) <= 2


def test_what_the_application_has_said_stays() -> None:
    assert set(asyncio.run(asked_by(5, prefetch=1))) == {1}
