"""Checks and measures service quality: write outages, consumer lag, and end offsets that go backwards.

It reports stale-list-offsets. Unavailability and real-time lag are metrics, which become anomalies only if a limit is
set. Unavailability counts only while a client is trying to write. It lasts from the first attempt after the last
success (or from that success, if attempts were pending) until the next success. Lag is a lower bound: the time of a
poll's invocation minus the time when the reader's last offset stopped being the latest. Sources: Redpanda's chaos
suite, Jepsen's Kafka workload.
"""

from __future__ import annotations

from logcluster_sim.check.entries import Index
from logcluster_sim.check.registry import Check, Findings

SERIES_POINTS = 60
_MS = 1_000_000


def check_ends(index: Index, findings: Findings) -> None:
    """list_offsets(latest) must answer above everything acknowledged or read before it was asked."""
    for key, key_index in index.keys.items():
        for stale in key_index.stale_ends:
            detail = f"end offset {stale.offset} was returned, but {stale.floor} was known before the request"
            events = [stale.evidence.index, stale.event.index]
            findings.add("stale-list-offsets", key, detail, events, [stale.offset, stale.floor - 1])


def measure_service(index: Index, findings: Findings) -> None:
    """Longest unavailability and lag per key, against the bounds of the run if there are any."""
    options = findings.options
    unavailable: dict[str, int] = {}
    lag: dict[str, int] = {}
    for key, key_index in index.keys.items():
        is_deleted = key_index.topic in index.deleted_topics
        unavailable[key] = gap_ms = key_index.unavailable_ns // _MS
        lag[key] = lag_ms = key_index.lag_ns // _MS
        bound_ms = options.unavailability_max_ms
        if bound_ms is not None and gap_ms > bound_ms and key_index.unavailable_until is not None and not is_deleted:
            detail = f"no send succeeded for {gap_ms} ms despite attempts; the limit is {bound_ms} ms"
            findings.add("unavailable", key, detail, [key_index.unavailable_until.index])
        bound_ms = options.realtime_lag_max_ms
        if bound_ms is not None and lag_ms > bound_ms and key_index.lag_event is not None and not is_deleted:
            detail = f"a consumer fetched from a position that was {lag_ms} ms old; the limit is {bound_ms} ms"
            findings.add("lagging", key, detail, [key_index.lag_event.index])
    findings.metrics["unavailability_max_ms"] = unavailable
    findings.metrics["realtime_lag_max_ms"] = lag


def measure_counts(index: Index, findings: Findings) -> None:
    """How much the history holds; a run that did nothing must not look like one that passed."""
    outcomes = {"ok": 0, "fail": 0, "info": 0}
    for write in index.writes.values():
        outcomes[write.outcome] += 1
    findings.metrics["events"] = len(index.events)
    findings.metrics["keys"] = len(index.keys)
    findings.metrics["sends"] = outcomes
    findings.metrics["polls"] = index.poll_count
    findings.metrics["records_polled"] = index.record_count
    findings.metrics["values_read"] = sum(len(key_index.first_reader) for key_index in index.keys.values())
    findings.metrics["drained"] = index.is_drained


def measure_unseen(index: Index, findings: Findings) -> None:
    """How many acknowledged values nobody had read yet, at even moments of the run: `[[ms, count], ...]`."""
    if not index.events:
        return
    start_ns, end_ns = index.events[0].t_ns, index.events[-1].t_ns
    width_ns = max(1, -(-(end_ns - start_ns + 1) // SERIES_POINTS))
    change = [0] * SERIES_POINTS
    for key_index in index.keys.values():
        first_reader = key_index.first_reader
        for write in key_index.acked_at.values():
            if write.completion is None:
                continue
            acked_ns = write.completion.t_ns
            reader = first_reader.get(write.value)
            if reader is None:
                change[(acked_ns - start_ns) // width_ns] += 1
            elif reader.t_ns > acked_ns:
                change[(acked_ns - start_ns) // width_ns] += 1
                change[(reader.t_ns - start_ns) // width_ns] -= 1
    series = []
    unseen = 0
    for number, difference in enumerate(change):
        unseen += difference
        moment_ns = min(end_ns - start_ns, (number + 1) * width_ns)
        series.append([moment_ns // _MS, unseen])
    findings.metrics["unseen_series"] = series


CHECKS = (
    Check(
        check_ends,
        {"stale-list-offsets": "The reported end offset was below a record already acknowledged or read."},
    ),
    Check(
        measure_service,
        {
            "unavailable": "A partition accepted no write for longer than the run allows.",
            "lagging": "A consumer lagged behind the latest record for longer than the run allows.",
        },
    ),
    Check(measure_counts, {}),
    Check(measure_unseen, {}),
)
