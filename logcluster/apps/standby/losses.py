"""Finds what a promotion from the sealed cut would overwrite or leave behind. It changes nothing."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from logcluster.apps.backup.cut import take_cut
from logcluster.apps.backup.expiry import listed
from logcluster.apps.backup.letter_routes import LetterRoutes, missing_targets
from logcluster.apps.backup.policy_checks import find_unstorable
from logcluster.apps.backup.state import mqtt, sections
from logcluster.apps.backup.state.definitions import differing_exchanges, read_definitions
from logcluster.apps.backup.state.policies import plan_policies
from logcluster.apps.backup.state.sections import ReadSection, WriteSection, read_pairs, read_records
from logcluster.apps.routing.entries import key_of, upstream_of, with_topics
from logcluster.apps.standby.copier import sealed_sections
from logcluster.apps.standby.handover import read_handovers
from logcluster.apps.standby.head import Head
from logcluster.apps.standby.journal import Journal
from logcluster.apps.standby.selected_state import mqtt_sections, undecided
from logcluster.client.client import Client
from logcluster.core.coordinators.schedules.records import DefinitionRecord, schedule_name
from logcluster.core.mqtt import records
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.model.routing.holding import (
    holding_queues,
    queue_topics,
)
from logcluster.wire.mqtt_records import decode_record
from logcluster.wire.schedule_records import ScheduleRecordCodec
from logcluster.wire.transaction_records import TransactionRecordCodec

CUT_TIMEOUT_MS: Final = 20_000


class Loss(NamedTuple):
    """What would be lost, and how to avoid that."""

    message: str
    hint: str


async def find_losses(client: Client, journal: Journal) -> list[Loss]:
    """Compare the sealed cut with the selection, and with what the standby has of its own."""
    head = journal.head
    if head.seal is None:
        return []
    read_section = sealed_sections(journal, head.seal)
    sealed = {name: link for name, link in head.links.items() if link.standby_id in head.seal.marks}
    losses = _loss(
        "prepared transactions cannot be committed, because only some of their topics are followed",
        [token for token, followed in (await undecided(read_section, head.options)).items() if len(followed) > 1],
        "commit or abort them in the source, or follow all their topics",
    )
    losses += await _schedule_losses(client, read_section, {link.source_id for link in sealed.values()}, sealed)
    if sections.DEFINITIONS in head.seal.sections:
        losses += await _route_losses(client, read_section, head, sealed)
    if await mqtt_sections(read_section, head.seal.sections, head.options):
        losses += await _mqtt_losses(client, read_section, head, sealed)
    if head.options.topics:
        losses += await _staying_mqtt_state(read_section, sealed)
        losses += await _uncopied_prepared(client, read_section, head)
    return losses


def _loss(problem: str, names: Iterable[str], hint: str) -> list[Loss]:
    return [Loss(f"{problem}: {listed(found)}", hint)] if (found := sorted(names)) else []


async def _read_own_state(client: Client, write_section: WriteSection) -> None:
    owner = client.cluster_id or ""
    async with take_cut(client, write_section, selects=lambda _name: False, owner=owner, timeout_ms=CUT_TIMEOUT_MS):
        pass


async def _uncopied_prepared(client: Client, read_section: ReadSection, head: Head) -> list[Loss]:
    """Release 0.13.0, which recorded no handover, switched selected topics without their prepared transactions."""
    if head.source_id in await read_handovers(client) or not await client.admin.transactions.prepared():
        return []
    own: dict[str, set[bool]] = {}

    async def note(name: str, parts: AsyncIterable[bytes]) -> None:
        own.update(await undecided(lambda wanted: _only_if(name == wanted, parts), head.options))

    await _read_own_state(client, note)
    async for record in read_records(read_section, sections.TRANSACTIONS, TransactionRecordCodec()):
        own.pop(record.transactional_id, None)
    return _loss(
        "prepared transactions that only this cluster has are discarded",
        [token for token, followed in own.items() if any(followed)],
        "unless the source has decided them, send their records to it again; then abort them here",
    )


async def _only_if(is_wanted: bool, parts: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    """A cut expects every section to be read to its end."""
    async for part in parts:
        if is_wanted:
            yield part


async def _schedule_losses(
    client: Client, read_section: ReadSection, source_ids: Collection[str], sealed: Collection[str]
) -> list[Loss]:
    own = {one.name for one in await client.admin.schedules.list_recurring() if one.topic not in sealed}
    if not own:
        return []
    names = {
        schedule_name(record.timeline)
        async for record in read_records(read_section, sections.SCHEDULES, ScheduleRecordCodec())
        if isinstance(record, DefinitionRecord) and record.definition and record.definition.topic_id.hex() in source_ids
    }
    return _loss(
        "recurring schedules are not copied, because this cluster uses their names",
        map(repr, names & own),
        "give this cluster's schedules other names",
    )


async def _route_losses(client: Client, read_section: ReadSection, head: Head, sealed: Collection[str]) -> list[Loss]:
    saved, present = await read_definitions(read_section), await client.admin.routing.definitions()
    copied = with_topics(saved, sealed, with_all_exchanges=not head.options.topics)
    # An exchange that leads to a queue of the standby's own is not replaced.
    shared = upstream_of(present, set(map(key_of, present.queues)) - set(map(key_of, copied.queues)))
    kept = replace(present, exchanges=tuple(one for one in present.exchanges if key_of(one) in shared))
    before, after = LetterRoutes(saved), LetterRoutes(copied, kept)
    plan = plan_policies(copied, present, replaces=True)
    missing = await missing_targets(read_section, copied, present)
    saved_topics = queue_topics(saved)
    losses = _loss(
        "AMQP dead letters miss their queues, because this cluster lacks their routes",
        (
            f"{queue.topic} to {topic}"
            for queue in (*copied.queues, *(one for one in holding_queues(copied) if one.topic in sealed))
            for topic in (set(before.receivers(queue)) - set(after.receivers(queue)))
            | (missing.get(queue.topic, set()) & saved_topics)
        ),
        "follow the receiving queues too, or declare them and their exchanges here as in the source",
    ) + _loss(
        "this cluster's AMQP policies cannot be replaced by the source's, and could drop messages",
        (f"{risk.key} of {key_of(risk.entry)}" for risk in plan.risks),
        "give this cluster the source's policies with `logcluster amqp policy set` and `delete`",
    )
    losses += _loss(
        "AMQP exchanges route differently here, and are kept because they lead to this cluster's own queues",
        (str(key_of(exchange)) for exchange in differing_exchanges(copied, kept)),
        "declare them here as in the source",
    )
    if unstorable := await find_unstorable(client, plan, copied, present):
        losses.append(Loss(*unstorable))
    return losses


@dataclass(slots=True)
class _MqttState:
    """The persistent sessions and retained messages of a cut, without their payloads.

    Attributes:
        subscriptions: the digests of the filters, by client ID.
        left_ms: when each disconnected client left.
        retained: the ID of the topic with each message's record.
        topic_ids: the topics from which the shards have read records.
    """

    subscriptions: dict[str, set[bytes]] = field(default_factory=dict)
    left_ms: dict[str, int] = field(default_factory=dict)
    retained: dict[bytes, bytes] = field(default_factory=dict)
    topic_ids: set[bytes] = field(default_factory=set)

    async def add(self, name: str, parts: AsyncIterable[bytes]) -> None:
        client_ids: dict[int, str] = {}
        async for key, value in read_pairs(lambda _name: _only_if(name in mqtt.TOPICS, parts), name):
            if key[:1] == records.SESSION:
                session = decode_record(key, value)
                client_ids[records.number_of(key)] = session.client_id
                if session.owner is None and not session.client_id.startswith("$share/"):
                    self.left_ms[session.client_id] = session.changed_at_ms
            elif key[:1] == records.SUBSCRIPTION:
                digest = key.removeprefix(records.numbered_key(records.SUBSCRIPTION, number := records.number_of(key)))
                self.subscriptions.setdefault(client_ids[number], set()).add(digest)
            elif key == records.CURSORS:
                self.topic_ids.update(one.topic_id for one in decode_record(key, value).cursors if one.offset)
            elif key[:1] == records.RETAINED:
                self.retained[key[1:]] = decode_record(key, value).topic_id


async def _staying_mqtt_state(read_section: ReadSection, sealed: Collection[str]) -> list[Loss]:
    source, moving = _MqttState(), (await mqtt.log_topics(read_section, mqtt.TOPICS)).intersection(sealed)
    for name in mqtt.TOPICS if moving else ():
        await source.add(name, read_section(name))
    return _loss(
        "the MQTT sessions and retained messages stay in the source, without their topics",
        moving if source.subscriptions or source.retained else (),
        "follow with --exclude instead of --topics",
    )


async def _mqtt_losses(client: Client, read_section: ReadSection, head: Head, sealed: Collection[str]) -> list[Loss]:
    """Shards are replaced whole. That loses nothing if the source has the same subscriptions and logs."""
    topics = await client.admin.list_topics(include_internal=True)
    if MQTT_SESSIONS_TOPIC not in topics:
        return []
    own, source = _MqttState(), _MqttState()
    await _read_own_state(client, own.add)
    await source.add(sections.MQTT_SESSIONS, read_section(sections.MQTT_SESSIONS))
    own_topic_ids = own.topic_ids & {topic.topic_id for name, topic in topics.items() if name not in sealed}
    handover = (await read_handovers(client)).get(head.source_id)
    # The source has had these sessions since, so it decides what has become of them.
    moved = {name for name, time_ms in own.left_ms.items() if handover is not None and time_ms < handover.time_ms}
    return _loss(
        "MQTT sessions with subscriptions or messages that only this cluster has are replaced",
        (
            repr(name)
            for name, digests in own.subscriptions.items()
            if own_topic_ids or not (name in moved or digests <= source.subscriptions.get(name, set()))
        ),
        "let their clients read them, and delete them with `logcluster mqtt`",
    ) + _loss(
        "retained MQTT messages that only this cluster has are deleted",
        (repr(name.decode(errors="replace")) for name, topic_id in own.retained.items() if topic_id in own_topic_ids),
        "publish them in the source, and delete them here with `logcluster mqtt`",
    )
