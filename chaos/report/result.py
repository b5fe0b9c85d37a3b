"""The verdict of a run: judges figures and anomalies, writes result.json, the page and the pictures.

result.json (format 1; keys are only ever added):

    format, scenario, description, seed, target, machine, versions, command, ablations
    lost         {what: count}, lower bounds; empty if no loss was found. See `chaos.report.losses`
    verdict      lost | anomalies | missed | invalid | bounds | passed | caught
    status       the exit status of that verdict; see `chaos.report.verdicts`
    reasons      one sentence for each thing that made it so
    missing      what the report does without, and why
    begin_wall_ns, duration_ms
    anomalies    [{name, key, why, detail, events, offsets}]; anomaly_counts, tolerated_counts: {name: count}
    faults       {done: {kind: count}, skipped: [{number, kind, role, reason}], failed: [same]};
                 not_supported: {name: why}
    operations   {events, ok, fail, unknown, never_completed, writes_ok, writes_fail, writes_unknown, records_read}
    clients      [{client, operation, ok, fail, unknown, never_completed, p50_us, p99_us, max_us}]
    partitions   [{partition, ok, fail, unknown, p50_us, p99_us, max_us, seconds_good, seconds_bad, availability,
                  longest_gap_ms, leader_changes, in_sync_min}]
    availability {worst, mean, probe_ms_max, bound}; null where nobody probed
    gaps         [{partition, begin_ms, length_ms, is_open, kind, faults}]; begin_ms since the run began
    gaps_by_kind [{kind, faults, stopping, gaps, p50_ms, p99_ms, max_ms, worst_p50_ms, worst_p99_ms, bound_ms, is_met}]
    longest_gap_ms, leader_changes, controller_changes, is_drained, plots
    pauses       [{client, activity, partition, length_ms}], longest first; only with the bound `pause_s_max`
    memory       [{subject, is_one_process, early_mib, late_mib}]; see `chaos.report.memory`
    queues       {group: {jobs, deliveries, accepted, rejected, failed, given_up}}: how many jobs had which end
    messages     {queue: {confirmed, resent, received, deliveries, redelivered}}: of AMQP or SQS; for MQTT,
                 by reader and without `resent`

Verdicts `caught` and `missed` are of runs with a safeguard off, which pass when an expected anomaly is found.
"""

from __future__ import annotations

import dataclasses
import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from chaos.interfaces import RunFiles
from chaos.report.analysis import Figures, analyse
from chaos.report.excerpts import find_logs, make_excerpts
from chaos.report.facts import anomaly_facts, done_by_kind, facts_of, headline
from chaos.report.losses import Losses, verdict_of
from chaos.report.operations import collect_operations
from chaos.report.page import PageParts, render_page
from chaos.report.plots import draw_plots
from chaos.report.reading import Bounds, Record, read_events, read_record
from chaos.report.verdicts import VERDICTS, Verdict, worst
from chaos.report.wording import milliseconds, percent
from logcluster.model.text import count_text
from logcluster_sim.check.checker import rules
from logcluster_sim.check.registry import Anomaly
from logcluster_sim.check.report import Report

ANOMALIES_SHOWN_MAX = 40


@dataclass(frozen=True, slots=True)
class Result:
    """How a run is judged.

    `anomalies`: name -> exact count. `figures`: a few for a line on a terminal, see `facts.headline`. `facts`: all of
    result.json.
    """

    status: int
    verdict: Verdict
    losses: Losses
    reasons: list[str]
    anomalies: dict[str, int]
    figures: dict[str, int | str | None]
    facts: dict[str, Any] = field(repr=False)


def write_report(
    files: RunFiles,
    found: Report | Sequence[Anomaly],
    *,
    problems: Sequence[str] = (),
    missed_limits: Sequence[str] = (),
    restored_anomalies: Mapping[str, int] | None = None,
    is_read_out: bool = True,
    bounds: object = None,
    expected_anomalies: Sequence[str] = (),
) -> Result:
    """Write result.json, report.html and plots of a run; whatever is missing is named in them.

    Args:
        found: by the checker, in the run's merged history.
        problems: why the run is not what it says it is, beside what the files show.
        missed_limits: those that the runner watched itself.
        restored_anomalies: the counts of the run that continued on this one's backup or standby.
        is_read_out: False if the final read began, but did not come to its end.
        bounds: an object or mapping with the fields of `Bounds.parse`; None: those in run.json.
        expected_anomalies: with a safeguard off, names of which one must be found; none: those in run.json.

    Raises:
        OSError: the report cannot be written.
    """
    record = read_record(files)
    record.problems[:0] = problems
    if bounds is not None:
        run = dataclasses.replace(record.run, bounds=_bounds_of(bounds))
        record.run = run
    if expected_anomalies:
        record.run = dataclasses.replace(record.run, expected_anomalies=tuple(expected_anomalies))
    anomalies = list(found.anomalies) if isinstance(found, Report) else list(found)
    tolerated = list(found.tolerated) if isinstance(found, Report) else []
    shown = anomalies[:ANOMALIES_SHOWN_MAX]
    operations = collect_operations(
        read_events(files.history, record), {index for anomaly in shown for index in anomaly.events}
    )
    run = record.run
    figures = analyse(
        operations,
        record.faults,
        record.states,
        begin_ns=run.begin_ns,
        end_ns=run.end_ns,
        gap_bounds=run.bounds.gaps,
        is_load_steady=run.bounds.pause_ms_max is not None,
    )
    figures = dataclasses.replace(figures, is_drained=figures.is_drained and is_read_out)
    counts = dict(Counter(_counts(found, anomalies)) | Counter(restored_anomalies))
    verdict, reasons = judge(record, figures, counts, missed_limits)
    excerpts = make_excerpts(
        shown,
        operations.events,
        record.faults,
        find_logs(files.nodes),
        wall_ahead_ns=None if run.begin_ns is None or run.begin_wall_ns is None else run.begin_wall_ns - run.begin_ns,
    )
    plots = draw_plots(files.plots, figures, record)
    queues = found.metrics.get("queues", {}) if isinstance(found, Report) else {}
    messages = found.metrics.get("messages", {}) if isinstance(found, Report) else {}
    losses = Losses.of(
        counts,
        writes=sum(figures.writes_ok),
        messages=sum(seen["confirmed"] for seen in messages.values()),
        is_certain=figures.is_drained and verdict != "invalid",
    )
    parts = PageParts(record, figures, verdict, losses, reasons, counts, anomalies, excerpts, plots, queues, messages)
    facts = {
        **facts_of(record, figures),
        "lost": dict(losses.lost),
        "verdict": verdict,
        "status": VERDICTS[verdict].status,
        "reasons": reasons,
        "anomalies": [anomaly_facts(anomaly, rules()) for anomaly in anomalies],
        "anomaly_counts": counts,
        "tolerated_counts": _counts(found, tolerated),
        "plots": plots,
        "memory": [dataclasses.asdict(trend) for trend in record.memory],
        "queues": queues,
        "messages": messages,
    }
    files.report.write_text(render_page(parts), encoding="utf-8")
    files.result.write_text(json.dumps(facts, indent=1, ensure_ascii=False) + "\n", encoding="utf-8", errors="replace")
    return Result(VERDICTS[verdict].status, verdict, losses, reasons, counts, headline(facts), facts)


def judge(
    record: Record, figures: Figures, counts: Mapping[str, int], missed_limits: Sequence[str]
) -> tuple[Verdict, list[str]]:
    """The verdict and every reason for it. A broken guarantee outweighs everything: it is real however the run went."""
    named = [f"{count_text(count, 'anomaly', 'anomalies')} {name}" for name, count in counts.items()]
    doubts = [*_doubts(record, figures), *_missing_evidence(record)]
    if expected := set(record.run.expected_anomalies):
        defect = f"the safeguard {' and '.join(record.run.ablations)} was disabled on purpose"
        if caught := sorted(expected & counts.keys()):
            return "caught", [f"{defect}, and the checker reported {', '.join(caught)}"]
        reason = f"{defect}, but the checker reported none of {', '.join(sorted(expected))}"
        return "invalid" if doubts else "missed", [reason, *named, *doubts]
    missed = [
        *missed_limits,
        *_missed_bounds(record.run.bounds, figures),
        *_memory_growth(record),
        *_leader_changes(record),
    ]
    of_run: Verdict = "invalid" if doubts else "bounds" if missed else "passed"
    return worst([of_run, *map(verdict_of, counts)]), [*named, *doubts, *missed]


def _doubts(record: Record, figures: Figures) -> Iterator[str]:
    yield from record.problems
    for fault in record.faults:
        told = f"fault {fault.number} "
        if fault.status == "failed" and not any(told in problem for problem in record.problems):
            yield f"{told}({fault.kind}) failed: {fault.detail}"
    done = sum(fault.status == "done" for fault in record.faults)
    planned = record.run.fault_count or len(record.faults)
    if planned and not done:
        yield f"{count_text(planned, 'fault')} planned, but none injected"
    acked, acked_min = sum(figures.writes_ok), record.run.bounds.acked_records_min
    if acked < acked_min:
        yield f"{count_text(acked, 'write')} acknowledged, but a valid run needs at least {acked_min}"
    if figures.events and not figures.is_drained:
        yield "the final read is missing or incomplete, so lost writes cannot be detected"
    if record.run.bounds.availability_min is not None and not figures.availabilities:
        yield "the scenario has an availability bound, but no probe ran"


def _missing_evidence(record: Record) -> Iterator[str]:
    bounds, done = record.run.bounds, done_by_kind(record.faults)
    for kind, count_min in bounds.faults_min.items():
        if done.get(kind, 0) < count_min:
            faults = count_text(done.get(kind, 0), "fault")
            yield f"{faults} of the kind {kind}, but a valid run needs at least {count_min}"
    if bounds.memory_growth_mib_max and not any(trend.is_one_process for trend in record.memory):
        yield "the scenario has a memory bound, but no broker process was measured for long enough"
    if bounds.keeps_leaders and not record.states.partitions:
        yield "the scenario forbids leader changes, but no leaders were observed"


def _leader_changes(record: Record) -> Iterator[str]:
    if not record.run.bounds.keeps_leaders:
        return
    since_ns = min((fault.begin_ns for fault in record.faults), default=0)
    changed = [
        key
        for key, history in record.states.partitions.items()
        if any(t_ns >= since_ns for t_ns in history.leader_changes_ns)
    ]
    if changed:
        yield f"the leader epoch of {count_text(len(changed), 'partition')} changed: {', '.join(changed)}"


def _memory_growth(record: Record) -> Iterator[str]:
    limit = record.run.bounds.memory_growth_mib_max
    for trend in record.memory:
        if limit and trend.late_mib - trend.early_mib > limit:
            yield f"the memory of {trend.subject} grew from {trend.early_mib} to {trend.late_mib} MiB (bound: +{limit})"


def _missed_bounds(bounds: Bounds, figures: Figures) -> Iterator[str]:
    if bounds.availability_min is not None:
        probed = [
            (part.availability, part.key) for part in figures.partitions.values() if part.availability is not None
        ]
        below = [(rate, key) for rate, key in probed if rate < bounds.availability_min]
        if below:
            rate, key = min(below)
            yield (
                f"{len(below)} of {count_text(len(probed), 'partition')} were available for less than "
                f"{percent(bounds.availability_min)} of seconds, worst {key} with {percent(rate)}"
            )
    if bounds.pause_ms_max is not None and figures.pauses and figures.pauses[0].length_ms > bounds.pause_ms_max:
        pause = figures.pauses[0]
        yield (
            f"{pause.client} had no {pause.activity} acknowledgement from {pause.partition} for "
            f"{milliseconds(pause.length_ms)} while a fault lasted, more than {milliseconds(bounds.pause_ms_max)}"
        )
    for line in figures.kinds:
        if line.is_met is False:
            yield (
                f"writes stopped for {milliseconds(line.worst_p99_ms)} (p99) with {line.kind}, "
                f"more than {milliseconds(line.bound_ms)}"
            )


def _bounds_of(given: object) -> Bounds:
    if isinstance(given, Mapping):
        return Bounds.parse(given)
    names = (
        "gap_s_max",
        "gap_s_max_of",
        "availability_percent_min",
        "acked_records_min",
        "faults_min",
        "memory_growth_mib_max",
        "pause_s_max",
        "keeps_leaders",
    )
    return Bounds.parse({name: getattr(given, name, None) for name in names})


def _counts(found: Report | Sequence[Anomaly], anomalies: Sequence[Anomaly]) -> dict[str, int]:
    """Exact totals where the checker has them; it keeps only some examples of each."""
    exact = found.counts if isinstance(found, Report) else {}
    names = sorted({anomaly.name for anomaly in anomalies})
    return {name: exact.get(name) or sum(anomaly.name == name for anomaly in anomalies) for name in names}
