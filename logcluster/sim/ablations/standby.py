"""Safeguards of a backup, a standby and its promotion (P1, P2, P5, P6, P7)."""

from __future__ import annotations

from typing import Final

from logcluster.apps.backup import create
from logcluster.apps.standby import promoting, way_back
from logcluster.apps.standby.cluster_source import ClusterSource
from logcluster.apps.standby.copier import Copier
from logcluster.apps.standby.stream import Stream
from logcluster.apps.standby.topics import TopicMirror
from logcluster.apps.standby.tracks import Track
from logcluster.broker.relay.consuming.lifetimes import Lifetimes
from logcluster.broker.replication.holds import DeletionHolds
from logcluster.broker.replication.replica import Replica
from logcluster.broker.requests import restore
from logcluster.core.metadata import standby_topics
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

_PROMOTER: Final = promoting._Promoter
_TORN: Final = ("standby-transaction-torn", "standby-work-repeated", "standby-work-skipped")


def _ablation(name: str, safeguard: str, promise: str, expected: tuple[str, ...], *edits: Edit) -> Ablation:
    return Ablation(
        name=name,
        safeguard=safeguard,
        promise=promise,
        source="docs/protocol/standby.md",
        expected=frozenset(expected),
        profile="standby",
        patch=Patch(*edits),
    )


def _of_scenario(name: str, safeguard: str, expected: str, edit: Edit) -> Ablation:
    source = f"docs/protocol/{name.partition('-')[0]}.md"
    return Ablation(
        name=name, safeguard=safeguard, promise="P7", source=source, expected=frozenset({expected}), patch=Patch(edit)
    )


ABLATIONS: Final = (
    _ablation(
        "standby-read-only",
        "clients cannot write to a standby's topics",
        "P2",
        ("standby-written",),
        Edit(Replica.check_writable, "if self.config.standby_source:", "if False:"),
    ),
    _ablation(
        "standby-append-fenced",
        "a follower's appends are refused once the topic is promoted",
        "P2",
        ("standby-follower-wrote-late",),
        Edit(restore._check_claim, "claim.standby_source != config.standby_source:", "False:"),
    ),
    _ablation(
        "standby-alter-fenced",
        "a delayed follower or promotion cannot change the settings of a promoted topic",
        "P2",
        ("standby-topic-changed",),
        Edit(standby_topics.check_standby_source, "found != expected:", "False:"),
    ),
    _ablation(
        "standby-create-fenced",
        "a delayed follower cannot create a read-only topic in a promoted cluster",
        "P2",
        ("standby-topic-changed",),
        Edit(standby_topics.has_standby_source, "return not expected or", "return True or"),
    ),
    _ablation(
        "standby-markers-wait",
        "a marker reaches a standby's log only when its whole transaction is durable there",
        "P5",
        _TORN,
        Edit(Track._take_batch, "header.is_control and base_offset >= self.safe_offset", "False"),
    ),
    _ablation(
        "standby-seal-waits",
        "a cut is sealed only when the standby has all records up to its marks",
        "P1",
        ("standby-log-differs", "standby-record-lost", "standby-offset-ahead", *_TORN),
        Edit(Copier._copy_records, "(error := await stream.reach_marks())", "(error := None)"),
        Edit(Copier._seal, "await stream.reach_logs()", "pass"),
    ),
    _ablation(
        "standby-seal-completed",
        "a promotion appends the batches that the last sealed cut left in the journal",
        "P5",
        ("standby-record-lost", "standby-offset-ahead", *_TORN),
        Edit(_PROMOTER._complete, "await apply_seal(self._journal, self._seal, logs)", "pass"),
    ),
    _ablation(
        "standby-transactions-ended",
        "a promotion ends the transactions that are open in the copied logs",
        "P5",
        ("standby-transaction-open",),
        Edit(_PROMOTER._end_transactions, "await log.append(markers)", "pass"),
    ),
    _ablation(
        "standby-source-frozen",
        "a planned promotion makes the source read-only before it takes the last cut",
        "P1",
        ("standby-log-differs", "standby-record-lost", "standby-written", "standby-offset-lost"),
        Edit(promoting._copy_the_rest, "await source.freeze(topics, own_id, timeout_ms=timeout_ms)", "pass"),
    ),
    _ablation(
        "standby-last-cut",
        "a planned promotion copies another cut after the source has become read-only",
        "P1",
        ("standby-log-differs", "standby-record-lost", "standby-outcome-lost"),
        Edit(
            promoting._copy_the_rest,
            "await source.freeze(topics, own_id, timeout_ms=timeout_ms)",
            "await follower.stop_copying()\n"
            "            return await source.freeze(topics, own_id, timeout_ms=timeout_ms)",
        ),
    ),
    _ablation(
        "standby-state-imported",
        "a promotion imports the queues and schedules of the last sealed cut",
        "P7",
        ("queue-went-back", "standby-outcome-lost", "standby-work-repeated", "standby-record-lost"),
        Edit(_PROMOTER._complete, "await self._import_state(state, sealed)", "pass"),
    ),
    _ablation(
        "standby-state-cleared",
        "a promotion deletes the queues and schedules that the cluster has from its time as a primary",
        "P7",
        ("standby-outcome-lost", "standby-work-repeated", "standby-work-skipped"),
        Edit(_PROMOTER._complete, "await self._clear_state()", "pass"),
    ),
    _of_scenario(
        "standby-start-waits",
        "a standby's log start offset passes records only with a sealed cut",
        "standby-work-skipped",
        Edit(Stream._take, "(flow.track.has_seal and flow.log.has_records)", "False"),
    ),
    _of_scenario(
        "standby-topic-deletion-waits",
        "a standby deletes a topic only with a sealed cut that lacks it",
        "standby-work-skipped",
        Edit(TopicMirror.run, "if seal is not None and topic_id", "if False and topic_id"),
    ),
    _of_scenario(
        "standby-gap-needs-cut",
        "a standby skips deleted records only below the log start offset of the cut that it is copying",
        "standby-work-skipped",
        Edit(Track.take, "fetched.start_offset > max(self.end_offset, self.cut_start_offset)", "False"),
    ),
    _of_scenario(
        "standby-way-back-ids",
        "a demoted primary takes the IDs of its topics' copies from the journal of the promotion",
        "standby-false-divergence",
        Edit(way_back.first_links, "if own else", "if False else"),
    ),
    _of_scenario(
        "standby-empty-log-diverges",
        "without recorded IDs, a demoted primary does not continue a log that has no batch to compare",
        "standby-record-lost",
        Edit(way_back.first_links, "0 < end == start", "False"),
    ),
    _of_scenario(
        "standby-ids-of-planned-switch",
        "only a planned promotion proves that the old primary has nothing that its successor lacked",
        "standby-record-lost",
        Edit(ClusterSource.switched_from, " and head.is_planned", ""),
    ),
    _of_scenario(
        "standby-queue-grace",
        "a queue that looks unused is kept while it is read-only, and for the grace period after a promotion",
        "routing-deleted-in-use",
        Edit(Lifetimes._is_closed, " or standby_source_of(topic)", ""),
    ),
    _of_scenario(
        "backup-holds-records",
        "no automatic deletion removes records that a backup or a standby has yet to copy",
        "backup-failed",
        Edit(DeletionHolds.limit, "expires_ms > now_ms", "False"),
    ),
    _of_scenario(
        "backup-takes-new-cut",
        "a backup takes another cut if records of its cut were deleted before it copied them",
        "backup-work-lost",
        Edit(create._Backup.run, "not (copies.deleted or copies.shortened)", "True"),
    ),
)
