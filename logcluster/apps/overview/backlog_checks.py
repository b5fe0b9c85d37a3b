"""The checks of `logcluster doctor` for pending work: prepared transactions, queues and dead letters.

The worst result is a warning. The data is fetched through the client, and evaluated by pure functions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from logcluster.apps.overview.cluster_checks import NOT_CHECKED, Check, names, passed, warned
from logcluster.apps.overview.long_deliveries import long_delivery_hint, long_delivery_texts
from logcluster.apps.overview.refresh import CONCURRENT_REQUESTS
from logcluster.apps.overview.settings_checks import ask_settings, node_settings
from logcluster.apps.overview.text import span_text, stall_name
from logcluster.model.errors import LogClusterError, QueueNotFound
from logcluster.model.text import count_text
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.client.admin.queue_descriptions import QueueFacts
    from logcluster.client.client import Client
    from logcluster.client.redrive.values import DeadLetterListing
    from logcluster.client.transactions.prepared import PreparedFacts
    from logcluster.model.queue_names import QueueName

UNDECIDED_MS_MAX: Final = 60 * 60 * 1000


class Question(NamedTuple):
    """A query through the client, and the function that evaluates its result.

    Attributes:
        judge: Receives the result and the current time.
        command: A command that needs the same permissions.
    """

    name: str
    ask: Callable[[Client], Awaitable[Any]]
    judge: Callable[[Any, int], list[Check]]
    command: str


async def _prepared(client: Client) -> list[PreparedFacts]:
    return await client.admin.transactions.prepared(allow_partial=True)


def undecided(found: Sequence[PreparedFacts], now_ms: int) -> list[Check]:
    """Warn about prepared transactions that are old or no longer checked back. Their records may be missing."""
    name = "transactions-undecided"
    waiting = [
        facts for facts in found if facts.next_question_ms is None or now_ms - facts.prepared_ms > UNDECIDED_MS_MAX
    ]
    if not waiting:
        return [passed(name, "", f"{count_text(len(found), 'transaction')} prepared, none for over an hour")]
    shown = names([f"{facts.token} ({span_text(now_ms - facts.prepared_ms)})" for facts in waiting])
    step = (
        "check whether each database transaction has committed, then run `logcluster txn commit TOKEN` or "
        "`logcluster txn abort TOKEN`"
    )
    return [warned(name, "", f"{count_text(len(waiting), 'prepared transaction')} without a decision: {shown}", step)]


async def _queues(client: Client) -> list[QueueFacts]:
    directory = await client.admin.queues.directory(allow_partial=True)

    async def describe(name: QueueName) -> QueueFacts | None:
        try:
            return await client.admin.queues.describe(name)
        except QueueNotFound:  # deleted since it was listed
            return None

    wanted = [name for name in directory.names.values() if not name.is_exclusive]
    found = [facts for facts in await fan_out(describe, wanted, limit=CONCURRENT_REQUESTS) if facts is not None]
    if any(facts.lacks_workers and directory.name_of(facts.group).protocol != "native" for facts in found):
        with suppress(LogClusterError):
            return without_dead_letter_queues(found, await client.dead_letters.groups(directory=directory))
    return found


def without_dead_letter_queues(found: Iterable[QueueFacts], letters: Iterable[DeadLetterListing]) -> list[QueueFacts]:
    """Leave out the queues that only hold dead letters. They need no consumers, and have their own check."""
    counts = held_counts(letters)
    return [facts for facts in found if facts.state != "no-workers" or counts[facts.group] < facts.depth]


def held_counts(letters: Iterable[DeadLetterListing]) -> Counter[str]:
    """Count the dead letters in each AMQP or SQS queue."""
    counts: Counter[str] = Counter()
    for listing in letters:
        if listing.holder is not None:
            counts[listing.topic] += listing.undecided_count
    return counts


def queues(found: Sequence[QueueFacts], now_ms: int) -> list[Check]:
    """Whether partitions wait for an operator or are stalled, and whether there is work without workers."""
    blocked = [
        f"{item.topic}-{item.partition} of {facts.title} at {item.blocked_offset}"
        for facts in found
        for item in facts.blocked
    ]
    alone = [f"{facts.title} ({count_text(facts.depth, 'record')})" for facts in found if facts.lacks_workers]
    total = count_text(len(found), "queue")
    results = [
        passed("queues-blocked", "", f"none of {total}"),
        passed("queues-without-workers", "", f"none of {total}"),
        passed("queues-stalled", "", f"none of {total}"),
    ]
    if blocked:
        step = (
            "inspect it with `logcluster queue peek GROUP TOPIC`, then run `logcluster queue retry`, `drop` or "
            "`dead-letter`"
        )
        found_text = f"{count_text(len(blocked), 'partition')} blocked by a failed record: {names(blocked)}"
        results[0] = warned("queues-blocked", "", found_text, step)
    if alone:
        step = "start their consumers, or run `logcluster queue delete QUEUE` if one is no longer used"
        results[1] = warned("queues-without-workers", "", f"unfinished records but no workers: {names(alone)}", step)
    stalls = [stall for facts in found for stall in facts.stalls]
    if stalled := [stall_name(stall) for stall in stalls if stall.reason not in ("blocked", "log-pinned")]:
        step = "run `logcluster queue describe GROUP` for the cause and the remedy"
        results[2] = warned("queues-stalled", "", f"no progress: {names(stalled)}", step)
    if paused := [facts.title for facts in found if facts.is_paused and facts.depth]:
        step = "run `logcluster queue resume QUEUE`"
        results.append(warned("queues-paused", "", f"paused with unfinished records: {names(paused)}", step))
    if unknown := [facts.title for facts in found if facts.state == "unknown"]:
        step = "run `logcluster queue describe QUEUE` for the cause"
        results.append(warned("queues-unknown", "", f"the state is unknown: {names(unknown)}", step))
    for facts in found:
        if texts := long_delivery_texts(facts):
            more = f" (and jobs in {count_text(len(texts) - 1, 'other partition')})" if texts[1:] else ""
            results.append(warned("queues-long-jobs", facts.group, texts[0] + more, long_delivery_hint(facts)))
    return results + [
        warned("queues-log-pinned", stall.group, f"in {stall.topic}-{stall.partition}, {stall.message}", stall.hint)
        for stall in stalls
        if stall.reason == "log-pinned"
    ]


async def _dead_letters(client: Client) -> list[DeadLetterListing]:
    return await client.dead_letters.groups(allow_partial=True)


def dead_letters(found: Sequence[DeadLetterListing], now_ms: int) -> list[Check]:
    """Whether records that could not be processed wait for a decision."""
    waiting = [listing for listing in found if listing.undecided_count]
    if not waiting:
        return [passed("dead-letters", "", "none")]
    shown = []
    for listing in waiting:
        age = "" if listing.oldest_ms is None else f", oldest {span_text(max(0, now_ms - listing.oldest_ms))}"
        shown.append(f"{listing.title} ({listing.undecided_count:,}{age})")
    step = (
        "inspect them with `logcluster dlq show QUEUE`, then run `logcluster dlq redrive QUEUE` or "
        "`logcluster dlq purge QUEUE`"
    )
    return [warned("dead-letters", "", f"undecided dead letters: {names(shown)}", step)]


QUESTIONS: Final = (
    Question("transactions-undecided", _prepared, undecided, "logcluster txn ls --prepared"),
    Question("queues", _queues, queues, "logcluster queue ls"),
    Question("dead-letters", _dead_letters, dead_letters, "logcluster dlq ls"),
    Question("settings", ask_settings, node_settings, "logcluster config show"),
)


def not_answered(question: Question, problem: str) -> Check:
    """Return the warning for a query that timed out, which may only mean that there is a lot to count."""
    return warned(question.name, "", f"{NOT_CHECKED}{problem}", "run `logcluster doctor --timeout 30`")
