"""Failpoints: named locations at which a test can make a process crash, stall or get an I/O error.

Code calls `failpoint("area.thing.moment")` between two steps whose order matters. Without a hook, the call costs one
global read and a None check. The simulator installs a hook that raises `CrashNow` (or `OSError` at a disk failpoint) as
its seed determines. A real process reads a plan from the environment variable `LOGCLUSTER_FAILPOINTS`:

    storage.log.append.after_write=crash@3,raft.persist.before=sleep(200),storage.log.flush.before_sync=error(ENOSPC)

This module must be synchronous and must not import asyncio, because storage calls it. A test checks that every call
names a key of `FAILPOINTS` literally and that every key is used. Modeled on FreeBSD's fail(9) and the sync points of
TiKV and RocksDB.
"""

from __future__ import annotations

import errno
import itertools
import os
import random
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from logcluster.model.errors import InvalidConfig
from logcluster.runtime.entropy import SeededEntropy
from logcluster.runtime.event_log import get_logger

ENVIRONMENT_VARIABLE: Final = "LOGCLUSTER_FAILPOINTS"
EXIT_CODE: Final = 137
"""The exit code of a crash at a failpoint, the same as after SIGKILL."""

Hook = Callable[[str], None]
"""Called with a failpoint's name at each hit, on the same thread. It may block, or raise `CrashNow` or `OSError`."""

FAILPOINTS: Final[Mapping[str, str]] = {
    # Tiered storage.
    "tiering.after_upload": "segments are in the object store, and no manifest lists them",
    "tiering.before_commit": "a revision's objects are in the store, and the controller has not been asked",
    "tiering.after_commit": "a revision is committed, and the objects that it dropped are not deleted",
    # Storage.
    "storage.log.append.after_write": "a batch is written to the active segment, but not synced or acknowledged",
    "storage.log.create.after_make_dir": "a partition's directory exists but is empty",
    "storage.log.create_segment.after_create": "a segment's file exists, empty and not preallocated",
    "storage.log.roll.before_trim": "the active segment is full, and still has its preallocated zeros",
    "storage.log.roll.before_create": "the full segment is trimmed, and its successor does not exist yet",
    "storage.log.roll.before_snapshot": (
        "the next segment exists, but the producer snapshot at its base offset does not"
    ),
    "storage.journal.before_fence": "a log's segments are synced, and its journal entries are still valid",
    "storage.journal.retire.before_rename": "the segments of a journal file are synced, and the file is still valid",
    "storage.journal.retire.before_remove_fences": "a journal file is invalid, and its fences still exist",
    "storage.journal.replay.before_sync": "journal entries are written to a segment, and not synced",
    "storage.journal.before_discard": "all journal entries are synced in their segments, and the journal still exists",
    "storage.log.flush.before_sync": "a flush is starting; its data is not durable, though followers may have it",
    "storage.log.flush.after_sync": "the data is durable; indexes, epochs and directory entries may not be",
    "storage.log.flush.before_sync_dir": "data and small files are durable, and the names of new files may not be",
    "storage.log.truncate.before_remove_segments": "a truncation is decided, but no file is changed yet",
    "storage.log.truncate.before_cut": "later segments are renamed, but the last remaining one is not truncated",
    "storage.log.truncate.after_cut": "the last segment is truncated; epochs and snapshots still refer to the old end",
    "storage.log.truncate.before_small_files": "later snapshots are deleted; the epoch file still has the old end",
    "storage.log.truncate.before_sync_dir": "files are truncated and rewritten; their directory's name may be new",
    "storage.log.restart.before_remove_segments": "a log is about to restart at another offset; nothing is removed yet",
    "storage.log.restart.before_create": "a restarting log's segments are removed, and no new one exists yet",
    "storage.log.retention.before_rename": "retention is about to rename a segment; older ones are renamed",
    "storage.log.retention.after_rename": "retention renamed its segments, and the log start was not moved",
    "storage.log.close.before_trim": "a clean close flushed all data; the active segment still ends in zeros",
    "storage.log.close.before_sync": "a clean close trimmed the active segment, but has not synced it",
    "storage.segment.truncate.before_sync": "a segment's file is truncated, but not synced",
    "storage.segment.truncate.before_remove_index": "a segment is durably truncated, but its old index still exists",
    "storage.segment.mark_deleted.after_rename": "one of a segment's two files is renamed, or both",
    "storage.small_file.before_sync": "the new content of a small file is written under a temporary name, not synced",
    "storage.small_file.before_rename": "a temporary file is complete, and the old one is still in place",
    "storage.small_file.after_rename": "a small file is replaced, and the new name is not durable",
    "storage.producer_snapshot.before_write": "a producer snapshot is encoded, and not written",
    "storage.producer_snapshot.before_remove": "a producer snapshot is about to be removed; others may be already",
    "storage.log_directory.before_identity": "a new log directory is locked, but has no identity file yet",
    "storage.log_manager.open.before_remove_clean_marker": "the clean-shutdown marker was read, and still exists",
    "storage.log_manager.open.after_remove_clean_marker": "the clean-shutdown marker is removed, not durably",
    "storage.log_manager.open.before_quarantine_mark": "a log was found damaged at the start, and is not marked",
    "storage.log_manager.open.before_boot_file": "every log is recovered, but the boot ID is not updated yet",
    "storage.log_manager.checkpoint.before_write": "a periodic checkpoint is taken, and not written",
    "storage.log_manager.checkpoint.after_write": "a periodic checkpoint is durable, and not yet known to the manager",
    "storage.log_manager.lower_checkpoint.before_write": "a log is about to be truncated below its checkpoint",
    "storage.log_manager.quarantine.before_mark": "a log was found damaged in use, and is not marked on disk",
    "storage.second_look.before_remove_mark": (
        "a recheck found an offline log intact, but it is still marked as damaged"
    ),
    "storage.second_look.after_remove_mark": "the damage mark of a rechecked log is removed, but not durably",
    "storage.log_manager.set_aside.before_rename": "a log is deleted or replaced, but not renamed yet",
    "storage.log_manager.set_aside.before_sync_dir": "a log's directory is renamed, and that is not durable",
    "storage.log_manager.trash.before_remove": (
        "a renamed file or directory is about to be removed; others may be already"
    ),
    "storage.log_manager.close.before_checkpoint": "a clean shutdown closed every log, and wrote no checkpoint",
    "storage.log_manager.close.before_clean_marker": "a clean shutdown wrote its checkpoint, and no marker",
    "storage.log_manager.close.after_clean_marker": "the clean-shutdown marker is durable, and the process still runs",
    "storage.compaction.before_read_keys": "a log is marked as possibly having gaps, but has none yet",
    "storage.compaction.before_sync": "a compacted segment is written under a temporary name, but not fully synced",
    "storage.compaction.before_prepare_swap": "a compacted segment is on disk, but its index and merge note are not",
    "storage.compaction.before_merge_note": "a compacted segment is ready, but its merge note is not written",
    "storage.compaction.before_rename": "a compacted segment is about to be renamed into place",
    "storage.compaction.after_rename": "a compacted segment is renamed; neither the rename nor its index is durable",
    "storage.compaction.after_sync_dir": (
        "a compacted segment is durable, and the segments that it replaces still exist"
    ),
    "storage.compaction.before_remove_merge_note": "merged segments are deleted, but their merge note is not",
    "storage.compaction.before_state": "a log is compacted, but its stored compaction state is not updated",
    "storage.recovery.before_trim": "recovery has found a log's end, but has not truncated the rest",
    "storage.recovery.before_rewrite": "recovery is about to rewrite data that may be only in the page cache",
    "storage.recovery.before_sync": "recovery accepted a segment whose bytes may be in the page cache only",
    "storage.recovery.before_remove_merged": "a merge was interrupted, and the segments it replaces are still there",
    "storage.recovery.before_remove_segments": "recovery is about to remove the segments after a torn one",
    "storage.recovery.before_index": "recovery is about to write the index of a closed segment",
    "storage.recovery.before_epochs": "segments are recovered, but the leader epochs still refer to the old end",
    "storage.recovery.before_remove_snapshots": "segments and epochs are recovered; snapshots beyond the end exist",
    "storage.recovery.before_sync_dir": "recovery renamed and removed files, and none of that is durable",
    # Raft.
    "raft.store.before_write": "term, vote and entries are in a write batch that is not written yet",
    "raft.store.after_write": "term, vote and entries are durable, but the caller is not notified",
    "raft.start.after_load": "the quorum's state is loaded, but the node does not participate yet",
    "raft.persist.before": "term, vote or entries have changed in memory, but not on disk",
    "raft.persist.after": "term, vote or entries are on disk, but no response is sent",
    "raft.persist.after_answers": "responses that depend on a write are sent, but the node has not counted the write",
    "raft.apply.before": "entries are committed, and not applied here",
    "raft.apply.before_answers": "entries are applied here, but their proposers are not notified",
    "raft.snapshot.before_compact": "a snapshot is encoded, but the log is not compacted",
    "raft.snapshot.before_install": "a leader's snapshot is accepted, and the state is not replaced",
    "raft.snapshot.after_install": "the state is replaced by a leader's snapshot, which may not be on disk",
    "raft.leadership.before_announce": "the leader has changed, but the listener is not notified",
    # Controller.
    "controller.commit.before_propose": "a request is decided in the working state, and not proposed",
    "controller.migration.after_propose": "the entry that sets the first feature level is proposed, and not committed",
    "controller.commit.after_propose": "a request's entry is proposed, and not committed",
    "controller.apply.before_answers": "a request's entry is committed and applied, but no response is sent",
    "controller.reign.before_begin": "a new active controller has not loaded its working state",
    "controller.fence.before": "a broker is found dead, and not fenced",
    "controller.snapshot.before_encode": "a snapshot of the metadata is due, and not taken",
    # Replication.
    "transactions.before_marker": "a marker is validated, but not written yet",
    "transactions.after_marker": "a marker is in the leader's log, but not replicated",
    "replication.lead.before_epoch": "a replica is named leader, but the epoch is not in its history",
    "replication.lead.after_epoch": "a new leader's epoch is in memory, and has no records yet",
    "replication.follow.before": "a new leader is known, but the replica still has its old role",
    "replication.feed.before_subscription": "a follower's position is valid, but its subscription is not registered",
    "replication.feed.before_message": "data for a follower is collected, and not sent",
    "replication.follower.before_hello": "a stream to a leader is open, but no message is sent",
    "replication.follower.before_subscribe": "a follower is about to send its position",
    "replication.follower.after_append": "a follower appended the leader's records, but has not reported them",
    "replication.follower.before_report": "a follower's progress is about to be reported",
    "replication.follower.before_decision": "the leader ended a subscription, and the follower has not reacted",
    "replication.follower.before_truncate": "a follower knows the truncation offset, but has not truncated",
    "replication.follower.before_restart": "a follower is about to drop its whole log",
    "replication.follower.after_cut": "a follower's log is truncated, but it has not subscribed again",
    "replication.follower.before_producers_rebuilt": "a log is truncated, but its producer state is not rebuilt",
    "replication.journal.before_report": "a round of the journal is synced, and no flushed offset moved",
    "replication.flusher.before_sync": "a group of logs is about to be synced",
    "replication.flusher.before_complete": "a group of logs is synced, and no flushed offset moved",
    "replication.flusher.before_report": "flushed offsets moved, and neither leaders nor followers used them",
    "replication.flusher.before_stop": "a sync failed, but the directory is still being served",
    "replication.isr.before_propose": "an ISR change applies locally, but is not sent to the controller",
    "replication.isr.after_answer": "the controller responded to ISR changes, but the leader has not applied them",
    "replication.isr.before_release": "an ISR change is committed, but waiting requests are not notified",
    "replication.upkeep.before_checkpoint": "recovery points are taken on the loop, and not written",
    "replication.upkeep.before_retention": "retention is about to check a partition",
    "replication.upkeep.before_trash": "files are due for removal, but still exist",
    "replication.damaged_log.before_step_aside": "a log is known to be damaged, and the replica still serves",
    "replication.damaged_log.before_replace": "a damaged log is out of use, but its replacement does not exist",
    # Produce.
    "produce.after_enrolment": "a partition was added to a transaction, whose first batch is not appended",
    "produce.after_append": "a batch is in the leader's log, but is neither replicated nor acknowledged",
    "schedules.flight.committed": "a batch of due records is committed, and not sent",
    "schedules.flight.sent": "a batch of due records is in its partition, but its coordinator has not recorded that",
    "produce.before_answer": "a produce request is complete, but no response is sent",
    # Coordinators.
    "catalog.topic.before_create": "a pending queue's group settings are set, but its topic does not exist",
    "catalog.topic.after_create": "a pending queue's topic exists, but the queue is not ready",
    "catalog.topic.after_delete": "a deleted queue's topic is gone, but its group settings are not",
    "cloud.move.appended": "a move task's messages are in their destination, but not deleted from their source",
    "coordinator.append.after": "a coordinator's records are in the leader's log, but not applied to its entities",
    "coordinator.load.before": "a shard's store has caught up to the start of its leadership, but is not loaded",
    "coordinator.load.after": "a shard is fully loaded, but serves no requests yet",
    # Queues.
    "queue.dead_letters.stored": "the next batch of dead letters is recorded in the queue's state, but not sent",
    "queue.dead_letters.sent": "dead letters are in their topic, but the queue has not recorded that",
    "queue.dead_letters.finished": "the queue's state records that the dead letters are written",
    # Broker lifecycle.
    "broker.register.before": "a broker is about to register",
    "broker.register.after": "a broker is registered, and does not know its epoch",
    "broker.metadata.before_apply": "committed metadata arrived, and nothing of it is applied",
    "broker.lifecycle.before_fenced_changes": "the controller fenced or activated a broker, which has not noticed",
    "broker.producer_ids.after_allocate": "a block of producer IDs is allocated to this broker, but none is issued",
    "broker.partition.before_host": "a replica's log is open, and the replica does not exist",
    "broker.topic.before_delete_log": "a topic's deletion is committed, and its log is still there",
    "broker.shutdown.before_request": "a broker is about to request a controlled shutdown",
    "broker.shutdown.after_granted": "the controller granted a broker's shutdown, and its logs are still open",
    "broker.close.before_logs": "a broker has stopped its tasks, and every log is still open",
    "broker.close.before_producer_snapshot": "a log is about to be closed, and its last producer snapshot is old",
    "broker.close.before_directory": "every hosted log is closed, and the directory is not",
}
"""Every failpoint: its name, and what is done and not done when a process dies there."""

_hook: Hook | None = None
log = get_logger("failpoints")


class CrashNow(BaseException):
    """Simulates an immediate crash. It is not an `Exception`, so that ordinary error handlers do not catch it."""


def failpoint(name: str) -> None:
    """Call the installed hook, if there is one. `name` must be a key of `FAILPOINTS`.

    Raises:
        CrashNow: in the simulator, to end the process.
        OSError: as if the disk had failed; only where `takes_errors` says so.
    """
    if _hook is not None:
        _hook(name)


def install(hook: Hook | None) -> Hook | None:
    """Report every hit to `hook`, or stop reporting if it is None. Returns the previous hook."""
    global _hook
    previous, _hook = _hook, hook
    return previous


@dataclass(frozen=True, slots=True)
class Action:
    """The action to perform at a failpoint.

    Args:
        kind: "crash" exits the process immediately, "sleep" blocks the thread, and "error" raises an `OSError`.
        sleep_ms: how long "sleep" blocks.
        errno: the error number for "error".
        at_hit: act only at this hit, counted from 1; None acts at every hit.
        probability: the probability of acting at a hit, above 0 and at most 1.
    """

    kind: Literal["crash", "sleep", "error"]
    sleep_ms: int = 0
    errno: int = 0
    at_hit: int | None = None
    probability: float = 1.0


_SPECIFICATION: Final = re.compile(
    r"(?P<kind>crash|sleep|error)(?:\((?P<argument>\w+)\))?(?:@(?P<at_hit>\d+))?(?:%(?P<probability>[\d.]+))?"
)
_TAKES_ERRORS: Final = "storage."


class Plan(NamedTuple):
    """A parsed plan: the actions by failpoint name, and the seed for their probabilities."""

    actions: dict[str, Action]
    seed: int


def takes_errors(name: str) -> bool:
    """Whether an `OSError` at this failpoint is handled as a failure of the disk; elsewhere it would be a bug."""
    return name.startswith(_TAKES_ERRORS)


def parse(text: str) -> Plan:
    """Read `name=action,name=action,seed=number`; see docs/development/testing.md for the actions. The seed is 0 by
    default.

    Raises:
        InvalidConfig: a name is unknown or given twice, or an action cannot be read or makes no sense there.
    """
    actions: dict[str, Action] = {}
    seed: int | None = None
    for item in filter(None, (part.strip() for part in text.split(","))):
        name, equals, specification = (part.strip() for part in item.partition("="))
        if not equals:
            raise _invalid(item, "expected the form name=action")
        if name in actions or (name == "seed" and seed is not None):
            raise _invalid(item, f"{name} is given twice")
        if name == "seed":
            if not specification.isdecimal():
                raise _invalid(item, "the seed must be a number")
            seed = int(specification)
        elif name in FAILPOINTS:
            actions[name] = _parse_action(item, name, specification)
        else:
            raise _invalid(item, f"there is no failpoint {name!r}", hint=_similar(name))
    return Plan(actions, seed or 0)


def _parse_action(item: str, name: str, specification: str) -> Action:
    match = _SPECIFICATION.fullmatch(specification)
    if match is None:
        raise _invalid(item, "the action must be crash, sleep(ms) or error(ERRNO)")
    kind, argument = match["kind"], match["argument"]
    at_hit = None if match["at_hit"] is None else int(match["at_hit"])
    if at_hit == 0:
        raise _invalid(item, "the hit number must be at least 1")
    try:
        probability = 1.0 if match["probability"] is None else float(match["probability"])
    except ValueError:
        probability = 0.0
    if not 0 < probability <= 1:
        raise _invalid(item, "the probability must be above 0 and at most 1")
    if kind == "crash":
        if argument is not None:
            raise _invalid(item, "crash takes no argument")
        return Action("crash", at_hit=at_hit, probability=probability)
    if kind == "sleep":
        if argument is None or not argument.isdecimal():
            raise _invalid(item, "sleep requires a duration in milliseconds, as in sleep(200)")
        return Action("sleep", sleep_ms=int(argument), at_hit=at_hit, probability=probability)
    if not takes_errors(name):
        raise _invalid(item, f"error() is allowed only at disk failpoints ({_TAKES_ERRORS}*)")
    number = getattr(errno, argument or "", None)
    if not isinstance(number, int):
        raise _invalid(item, "error requires the name of an errno, as in error(EIO)")
    return Action("error", errno=number, at_hit=at_hit, probability=probability)


def _invalid(item: str, why: str, *, hint: str = "") -> InvalidConfig:
    return InvalidConfig(f"{ENVIRONMENT_VARIABLE}: {item!r}: {why}", hint=hint or "see docs/development/testing.md")


def _similar(name: str) -> str:
    """Point to the failpoints of the same area, or to the areas."""
    import difflib

    close = difflib.get_close_matches(name, FAILPOINTS, n=3, cutoff=0.5)
    if close:
        return "did you mean " + " or ".join(close) + "?"
    return (
        "failpoint names start with one of "
        + ", ".join(sorted({known.partition(".")[0] for known in FAILPOINTS}))
        + "; see docs/development/testing.md"
    )


class FailpointPlan:
    """The hook of a real process. It performs `actions` when failpoints are hit, on any thread.

    Args:
        actions: by failpoint name.
        seed: the seed for actions with a probability. Each failpoint has its own random stream.
        block_ms: blocks the calling thread.
        exit_process: exits the process with a code, without cleanup.
    """

    def __init__(
        self,
        actions: Mapping[str, Action],
        *,
        seed: int,
        block_ms: Callable[[int], None],
        exit_process: Callable[[int], object] = os._exit,
    ) -> None:
        entropy = SeededEntropy(seed)
        self._armed: dict[str, tuple[Action, itertools.count[int], random.Random]] = {
            name: (action, itertools.count(1), entropy.stream(f"failpoints/{name}")) for name, action in actions.items()
        }
        self._block_ms = block_ms
        self._exit_process = exit_process

    def __call__(self, name: str) -> None:
        armed = self._armed.get(name)
        if armed is None:
            return
        action, hits, stream = armed
        hit = next(hits)
        if action.at_hit is not None and hit != action.at_hit:
            return
        if action.probability < 1 and stream.random() >= action.probability:
            return
        log.error("failpoint_hit", failpoint=name, action=action.kind, hit=hit)
        if action.kind == "crash":
            self._exit_process(EXIT_CODE)
        elif action.kind == "sleep":
            self._block_ms(action.sleep_ms)
        else:
            raise OSError(action.errno, f"{os.strerror(action.errno)} (failpoint {name})")


def install_from_text(text: str, *, block_ms: Callable[[int], None]) -> Plan:
    """Install the plan that `text` describes, log each action, and return it; an empty text installs nothing.

    Args:
        text: the value of `LOGCLUSTER_FAILPOINTS`.
        block_ms: blocks the calling thread; `runtime.clock.block_ms`, handed in because that file knows asyncio.

    Raises:
        InvalidConfig: the text names an unknown failpoint or action; nothing was installed.
    """
    plan = parse(text)
    if plan.actions:
        install(FailpointPlan(plan.actions, seed=plan.seed, block_ms=block_ms))
    for name, action in plan.actions.items():
        log.error("failpoint_armed", failpoint=name, action=str(action))
    return plan
