"""`logcluster mqtt`."""

from __future__ import annotations

from dataclasses import asdict
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin.group_text import seconds_text, time_text
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import client_within, open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_facts, print_json, print_table, require_yes
from logcluster.cli.properties_column import LENGTH_MAX, with_properties
from logcluster.cli.terminal import echo
from logcluster.core.mqtt.descriptions import PAGE_ENTRIES_MAX, MqttSession, RetainedMessage
from logcluster.core.mqtt.topics import has_wildcard
from logcluster.model.errors import NotFound
from logcluster.model.text import count_text, format_size
from logcluster.record.json_lines import put_bytes

if TYPE_CHECKING:
    from logcluster.client.client import Client

app = new_group("Manage the sessions and retained messages of MQTT clients.")
sessions = new_group("Manage the sessions of MQTT clients, and shared subscriptions.")
retained = new_group("Manage retained messages.")
app.add_typer(sessions, name="session")
app.add_typer(retained, name="retained")

SESSION_COLUMNS: Final = ["name", "state", "user", "broker", "subscriptions", "queued", "size", "dropped", "expires"]
_PREVIEW_BYTES: Final = 48
_WHOLE_PAYLOAD: Final = 2**31 - 1

Row = dict[str, object]
Name = Annotated[str, typer.Argument(metavar="NAME", help="A client ID, or $share/NAME/FILTER.")]
Limit = Annotated[int, typer.Option("--limit", min=1, metavar="COUNT", help="List at most this many.")]
After = Annotated[str | None, typer.Option("--after", metavar="NAME", help="Continue after this name.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")]


class State(StrEnum):
    """The values of `--state`."""

    CONNECTED = "connected"
    DISCONNECTED = "disconnected"
    SHARED = "shared"


@command(sessions, "ls", example="logcluster mqtt session ls\nlogcluster mqtt session ls sensor- --state disconnected")
async def list_sessions(
    settings: Settings,
    prefix: Annotated[str, typer.Argument(metavar="PREFIX", help="Only names that start with this.")] = "",
    state: Annotated[State | None, typer.Option("--state", help="Only those in this state.")] = None,
    limit: Limit = 1_000,
    after: After = None,
) -> None:
    """List sessions and shared subscriptions by name.

    --timeout applies to each request.
    """
    found: list[MqttSession] = []
    unavailable: dict[int, str] = {}
    async with open_client(settings) as client:
        while True:
            page = await client.admin.mqtt.sessions(
                prefix=prefix,
                state=None if state is None else state.value,
                after=after,
                limit=min(limit - len(found), PAGE_ENTRIES_MAX),
            )
            found += page.sessions
            unavailable |= page.unavailable
            if (after := page.next_after) is None or len(found) >= limit:
                break
    if settings.is_json:
        missing = [{"partition": index, "error": text} for index, text in sorted(unavailable.items())]
        rows = [_session_json(one) for one in found]
        print_json({"sessions": rows, "count": page.count, "next_after": after, "unavailable": missing})
        return
    print_table(SESSION_COLUMNS, map(_session_row, found))
    if after is not None:
        note(f"note: these are {len(found):,} of {page.count:,}; see more with --limit or --after")
    for index, reason in sorted(unavailable.items()):
        note(f"warning: the sessions of partition {index} are missing: {reason}")


@command(sessions, "describe", example="logcluster mqtt session describe sensor-17")
async def describe_session(settings: Settings, name: Name) -> None:
    """Show a session with its queue and subscriptions."""
    async with client_within(settings) as client:
        session = await _describe(client, name)
    subscriptions: list[Row] = [asdict(one) for one in session.subscriptions]
    if settings.is_json:
        print_json(_session_json(session) | {"subscriptions": subscriptions})
        return
    row = _session_row(session)
    facts = {key: row[key] for key in ("name", "state", "user", "broker")} | {
        "disconnected": None if session.disconnected_ms is None else time_text(session.disconnected_ms),
        "expiry_interval": "unlimited" if session.expiry_s is None else seconds_text(session.expiry_s),
        "expires": None if session.expires_ms is None else row["expires"],
        "will_topic": session.will_topic,
        "queued": f"{count_text(session.queued_count, 'message')}, {row['size']}",
        "unacknowledged": session.unacknowledged_count,
        "dropped": session.dropped_count,
    }
    print_facts(settings, {key: value for key, value in facts.items() if value is not None})
    if subscriptions:
        echo("")
        print_table(list(subscriptions[0]), (one | {"identifier": one["identifier"] or None} for one in subscriptions))
    if subscriptions and len(subscriptions) < session.subscription_count:
        note(f"note: these are {len(subscriptions):,} of {session.subscription_count:,} subscriptions")


@command(sessions, "delete", example="logcluster mqtt session delete sensor-17 --yes")
async def delete_session(
    settings: Settings,
    name: Name,
    if_exists: Annotated[bool, typer.Option("--if-exists", help="Succeed if it does not exist.")] = False,
    yes: Yes = False,
) -> None:
    """Delete a session with its subscriptions and queued messages.

    A connected client is disconnected with reason 0x98, and its will is published. Most clients connect again.
    Deleting a shared subscription disconnects its members, and the first that returns creates it again.
    """
    async with client_within(settings) as client:
        try:
            session = await _describe(client, name)
        except NotFound:
            if not if_exists:
                raise
            done(settings, {"name": name, "deleted": False}, f"MQTT session {name!r} does not exist")
            return
    messages = count_text(session.queued_count, "queued message")
    require_yes(settings, f"Delete the {session.state} MQTT session {name!r} with {messages}?", yes=yes)
    async with client_within(settings) as client:
        await client.admin.mqtt.delete_session(name)
    done(settings, {"name": name, "deleted": True}, f"deleted MQTT session {name!r}")


@command(retained, "ls", example="logcluster mqtt retained ls\nlogcluster mqtt retained ls 'sensors/+/status'")
async def list_retained(
    settings: Settings,
    topic_filter: Annotated[str, typer.Argument(metavar="FILTER", help="An MQTT topic filter.")] = "#",
    limit: Limit = 1_000,
    after: After = None,
) -> None:
    """List the retained messages that you may receive, by topic.

    The table shows the beginning of each payload, and JSON all of it. --timeout applies to each request.
    """
    size_bytes = _WHOLE_PAYLOAD if settings.is_json else _PREVIEW_BYTES
    async with open_client(settings) as client:
        found, after = await _read_retained(client, topic_filter, after, limit, size_bytes)
    if settings.is_json:
        print_json({"messages": [_retained_json(one) for one in found], "next_after": after})
        return
    rows = [_retained_row(one) for one in found]
    print_table(with_properties(["topic", "qos", "size", "expires", "payload"], rows), rows)
    if after is not None:
        note(f"note: these are the first {len(found):,}; see more with --limit or --after")


@command(
    retained,
    "delete",
    example="logcluster mqtt retained delete sensors/17/status\nlogcluster mqtt retained delete 'sensors/#' --yes",
)
async def delete_retained(
    settings: Settings,
    topic_filter: Annotated[str, typer.Argument(metavar="FILTER", help="An MQTT topic, or a filter with wildcards.")],
    yes: Yes = False,
) -> None:
    """Delete retained messages.

    It publishes an empty retained message to each topic, which current subscribers receive. The filter selects among
    the retained messages that you may receive. --timeout applies to each request.
    """
    async with open_client(settings) as client:
        topics = [one.topic for one in (await _read_retained(client, topic_filter, None, 2**63, 0))[0]]
    what = f"the retained message of {topic_filter!r}"
    if has_wildcard(topic_filter.encode(errors="replace")):
        what = count_text(len(topics), "retained message")
    elif not topics:
        message = f"{topic_filter!r} has no retained message that you may receive"
        raise NotFound(message, hint="see `logcluster mqtt retained ls`")
    if topics:
        require_yes(settings, f"Delete {what}?", yes=yes)
        async with open_client(settings) as client:
            await client.admin.mqtt.delete_retained(topics)
    done(settings, {"topics": topics}, f"deleted {what}")


async def _describe(client: Client, name: str) -> MqttSession:
    try:
        return await client.admin.mqtt.describe_session(name)
    except NotFound as error:
        error.hint = "see `logcluster mqtt session ls`"
        raise


async def _read_retained(
    client: Client, topic_filter: str, after: str | None, limit: int, payload_bytes_max: int
) -> tuple[list[RetainedMessage], str | None]:
    found: list[RetainedMessage] = []
    while True:
        count = min(limit - len(found), PAGE_ENTRIES_MAX)
        page = await client.admin.mqtt.retained(
            topic_filter, after=after, limit=count, payload_bytes_max=payload_bytes_max
        )
        found += page.messages
        if (after := page.next_after) is None or len(found) >= limit:
            return found, after


def _session_json(session: MqttSession) -> Row:
    return {
        "name": session.name,
        "state": session.state,
        "user": session.principal or None,
        "broker_id": session.broker_id,
        "disconnected_ms": session.disconnected_ms,
        "expiry_s": session.expiry_s,
        "expires_ms": session.expires_ms,
        "will_topic": session.will_topic,
        "subscription_count": session.subscription_count,
        "queued": session.queued_count,
        "queued_bytes": session.queued_bytes,
        "unacknowledged": session.unacknowledged_count,
        "dropped": session.dropped_count,
    }


def _session_row(session: MqttSession) -> Row:
    never = "never" if session.state == "disconnected" else None
    return _session_json(session) | {
        "broker": session.broker_id,
        "subscriptions": session.subscription_count,
        "size": format_size(session.queued_bytes),
        "expires": never if session.expires_ms is None else time_text(session.expires_ms),
    }


def _retained_json(message: RetainedMessage) -> Row:
    from logcluster.core.message.forms import properties_json

    row: Row = {"topic": message.topic, "qos": message.qos, "size_bytes": message.size_bytes}
    put_bytes(row, "payload", message.payload)
    return row | {"expires_ms": message.expires_ms, "properties": properties_json(message.properties)}


def _retained_row(message: RetainedMessage) -> Row:
    from logcluster.core.message.forms import retained_summary

    ellipsis = "..." if len(message.payload) < message.size_bytes else ""
    return {
        "topic": message.topic,
        "qos": message.qos,
        "size": format_size(message.size_bytes),
        "expires": None if message.expires_ms is None else time_text(message.expires_ms),
        "payload": message.payload.decode(errors="backslashreplace") + ellipsis,
        "properties": retained_summary(message, LENGTH_MAX) or None,
    }
