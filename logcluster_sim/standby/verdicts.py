"""Judges a cluster by its committed logs: after a promotion, after the faults, and at the end of a run.

Each function yields the name of a rule and the details.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import combinations

from logcluster.core.metadata.expansions import COPIED_BOUNDARIES_KEY
from logcluster.core.metadata.image import TopicImage
from logcluster.core.metadata.topic_config import STANDBY_SOURCE_KEY
from logcluster_sim.standby import book as names
from logcluster_sim.standby.book import Book, Term
from logcluster_sim.standby.site import Site

Violations = Iterator[tuple[str, str]]
Offsets = Mapping[int, int]
"""A group's committed offsets in the topic `ORDERS`, by partition."""


def _some(values: Iterable[bytes]) -> str:
    ordered = sorted(map(int, values))
    return f"{ordered[:5]} ({len(ordered)} in all)"


def open_transactions(site: Site) -> Violations:
    """After a promotion, no copied transaction is open."""
    for topic in site.topics():
        for log in site.logs_of(topic):
            for batch in [batch for batch in log.outcomes()[1] if batch.is_restored][:1]:
                yield "standby-transaction-open", f"{log} on {site.name}, from offset {batch.header.base_offset}"


def torn_transactions(site: Site, book: Book, *, only_copies: bool) -> Violations:
    """Each value of `PAIRS` is committed in two partitions or in none.

    Args:
        only_copies: leave out the transactions of the cluster's own clients, whose markers may be under way.
    """
    batches = (batch for log in site.logs_of(names.PAIRS) for batch in log.outcomes()[0])
    counts = Counter(
        value or b"" for batch in batches if batch.is_restored or not only_copies for _, _, value in batch.records()
    )
    if torn := [value for value, count in counts.items() if count != 2]:
        yield "standby-transaction-torn", f"{site.name} has only a part of {_some(torn)}"
    if aborted := book.aborted & counts.keys():
        yield "standby-transaction-torn", f"{site.name} has committed the aborted {_some(aborted)}"


def lost_records(site: Site, book: Book, terms: Iterable[Term], *, with_schedules: bool) -> Violations:
    """The cluster has every record that must survive these terms."""
    wanted: dict[str, set[bytes]] = {}
    for term in terms:
        for topic, value in term.kept_records():
            wanted.setdefault(topic, set()).add(value)
    for topic, values in wanted.items():
        is_judged = topic not in book.deleted and (with_schedules or topic != names.LATER)
        if is_judged and (missing := values - site.values(topic).keys()):
            yield "standby-record-lost", f"{topic} on {site.name} lacks {_some(missing)}"


def offsets_ahead(site: Site, group: str, offsets: Offsets) -> Violations:
    """No committed offset is beyond the data."""
    for log in site.logs_of(names.ORDERS):
        if (offset := offsets.get(log.partition, 0)) > log.end_offset:
            yield "standby-offset-ahead", f"{log} on {site.name} ends at {log.end_offset}, and {group} is at {offset}"


def lost_offsets(site: Site, term: Term, offsets: Offsets, *, before_ms: float) -> Violations:
    """The offsets of `COPYING` are at least those that were committed before a time."""
    committed = {partition: offset for at_ms, partition, offset in term.offsets if at_ms < before_ms}
    for partition, offset in committed.items():
        if (found := offsets.get(partition, 0)) < offset:
            yield "standby-offset-lost", f"{names.ORDERS}-{partition} on {site.name} has {found} instead of {offset}"


def lost_outcomes(book: Book) -> Violations:
    """No later primary delivers a job whose outcome must survive."""
    for term, later in combinations(book.terms, 2):
        if again := [
            job for job, at_ms in term.settled.items() if at_ms < term.kept_until_ms and job in later.delivered
        ]:
            yield "standby-outcome-lost", f"the jobs {_some(again)} were settled, and delivered again after a switch"


def skipped_work(site: Site) -> Violations:
    """Every input has a result. This holds only once the applications have caught up."""
    orders, jobs = site.values(names.ORDERS), site.values(names.JOBS)
    for topic, inputs in (
        (names.BILLED, orders),
        (names.SHIPPED, orders),
        (names.COPIES, orders),
        (names.DONE, [job for job in jobs if not names.is_rejected(job)]),
        (names.LETTERS, [job for job in jobs if names.is_rejected(job)]),
    ):
        if missing := set(inputs) - site.values(topic).keys():
            yield "standby-work-skipped", f"{topic} on {site.name} lacks {_some(missing)}"


def repeated_work(site: Site, *, was_forced: bool) -> Violations:
    """Transactions give one result per input. So do dead letters and schedules, unless a promotion was forced."""
    orders = site.values(names.ORDERS)
    for topic in (names.BILLED, names.SHIPPED):
        if surplus := site.values(topic) - orders:
            yield "standby-work-repeated", f"{topic} on {site.name} has too many of {_some(surplus)}"
    for topic in () if was_forced else (names.LETTERS, names.LATER):
        if twice := [value for value, count in site.values(topic).items() if count > 1]:
            yield "standby-work-repeated", f"{topic} on {site.name} has too many of {_some(twice)}"


def differences(standby: Site, source: Site) -> Iterator[str]:
    """Describe what a standby still lacks of the topics and logs of a source at rest."""
    theirs, ours = source.topics(), standby.topics()
    for name in sorted(ours.keys() ^ theirs.keys()):
        if name in theirs or name in standby.closed_topics():  # a follower deletes only what it owns
            yield f"only {source.name if name in theirs else standby.name} has the topic {name}"
    for name in sorted(ours.keys() & theirs.keys()):
        if _settings(ours[name]) != _settings(theirs[name]):
            yield f"{name} has the settings {_settings(ours[name])} instead of {_settings(theirs[name])}"
        ends, wanted = ([log.end_offset for log in site.logs_of(name)] for site in (standby, source))
        if ends != wanted:
            yield f"the partitions of {name} end at {ends} instead of {wanted}"


def _settings(topic: TopicImage) -> dict[str, str]:
    """Without those that a follower sets on its copies."""
    own = (STANDBY_SOURCE_KEY, COPIED_BOUNDARIES_KEY)
    return {key: value for key, value in sorted(topic.config.items()) if key not in own}
