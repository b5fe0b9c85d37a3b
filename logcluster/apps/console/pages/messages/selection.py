"""The parameters of an address that select records."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Self, cast

from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.formats import iso_time
from logcluster.apps.console.records.browsing import Start, TopicView
from logcluster.apps.console.records.drafts import read_bytes
from logcluster.apps.console.records.filters import Field, RecordFilter
from logcluster.client.records import Timestamp
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.record.needle import Needle

if TYPE_CHECKING:
    from logcluster.apps.console.context import Context

TEXT_LENGTH_MAX: Final = 1_000
PLACES: Final = {
    "all": "Anywhere",
    "key": "In keys",
    "value": "In values",
    "headers": "In headers",
    "exact-key": "Exact key",
    "base64-key": "Exact key in base64",
}
"""The values of the parameter `in`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """Which records a list, a tail or a download is about."""

    partition: int | None = None
    start: Start = "newest"
    text: str = ""
    place: str = "all"
    matches_case: bool = False
    wanted: RecordFilter

    @classmethod
    def parse(cls, query: Fields) -> Self:
        """Read the parameters of a link, or the fields of the filter form, which has `start` in place of `from`.

        Raises:
            InvalidInput: A parameter is malformed.
        """
        text, place, matches_case = query.raw("q"), query.choice("in", list(PLACES)), query.flag("case")
        if len(text) > TEXT_LENGTH_MAX:
            raise InvalidInput(f"the search text has {len(text):,} characters, and the maximum is 1,000", field="q")
        is_key = place.endswith("-key")
        return cls(
            partition=query.integer("partition", high=PARTITIONS_PER_TOPIC_MAX - 1),
            start=_start_of_form(query) if "start" in query else _start_of_link(query),
            text=text,
            place=place,
            matches_case=matches_case,
            wanted=RecordFilter(
                key=_key(text, place) if text and is_key else None,
                needle=Needle(text, matches_case=matches_case) if text and not is_key else None,
                field="all" if is_key else cast("Field", place),
                with_aborted=query.flag("aborted"),
            ),
        )

    @property
    def start_kind(self) -> str:
        """`newest`, `oldest`, `time` or `offset`."""
        start = self.start
        return "time" if isinstance(start, Timestamp) else "offset" if isinstance(start, int) else start

    @property
    def parameters(self) -> dict[str, object]:
        """The shortest parameters that mean this selection. A time is in UTC, so a link means the same everywhere."""
        start = iso_time(self.start) if isinstance(self.start, Timestamp) else self.start
        return {
            "partition": self.partition,
            "from": None if start == "newest" else start,
            "q": self.text,
            "in": self.place if self.text and self.place != "all" else None,
            "case": self.matches_case and bool(self.text),
            "aborted": self.wanted.with_aborted,
        }


def _key(text: str, place: str) -> bytes:
    try:
        return read_bytes(text, "base64") if place == "base64-key" else text.encode()
    except ValueError:
        raise InvalidInput("the key is not valid base64", hint="correct it, or choose Exact key", field="q") from None


def _start_of_form(query: Fields) -> Start:
    kind = query.choice("start", ["newest", "oldest", "time", "offset"])
    if kind == "offset":
        return query.required_integer("offset")
    if kind == "time":
        query.required("time")
        return Timestamp(query.time_ms("time") or 0)
    return "newest" if kind == "newest" else "oldest"


def _start_of_link(query: Fields) -> Start:
    text = query.text("from", "newest")
    if text in ("newest", "oldest"):
        return "newest" if text == "newest" else "oldest"
    try:
        return query.required_integer("from") if text.isdigit() else Timestamp(query.time_ms("from") or 0)
    except InvalidInput as error:
        raise InvalidInput(error.message, hint="it can be `newest`, `oldest`, an offset or a time") from None


async def open_view(ctx: Context, topic: str, partition: int | None, *, with_uncommitted: bool = True) -> TopicView:
    """Look up the offsets to read.

    Raises:
        InvalidInput: The user may not read the topic. An empty topic is never fetched, so no broker would say so.
        LogClusterError: The topic or partition does not exist.
    """
    if not await ctx.may(AclOperation.READ, ResourceType.TOPIC, topic):
        raise InvalidInput(
            "you do not have permission to read the records of this topic",
            hint="ask an administrator for the operation `read` on it",
            status=403,
        )
    view = await TopicView.open(ctx.client.reader(topic), partition, clock=ctx.clock)
    if not with_uncommitted:
        await view.end_before_open_transactions()
    return view
