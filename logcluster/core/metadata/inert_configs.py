"""Kafka's topic configs that have no effect here. They are stored so that tools read back what they have set."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.core.metadata.config_keys import INT64_MAX, ConfigKey, ConfigValue, Parser, boolean, choice, integer
from logcluster.model.errors import InvalidConfig

_INT32_MAX: Final = 2**31 - 1
_DEFINITIONS: Final[Mapping[str, tuple[str, Parser[ConfigValue]]]] = {
    "compression.gzip.level": ("-1", integer(-1, 9)),
    "compression.lz4.level": ("9", integer(1, 17)),
    "compression.zstd.level": ("3", integer(-131072, 22)),
    "errors.deadletterqueue.group.enable": ("false", boolean),
    "file.delete.delay.ms": ("60000", integer(0, INT64_MAX)),
    "flush.messages": (str(INT64_MAX), integer(1, INT64_MAX)),
    "flush.ms": (str(INT64_MAX), integer(0, INT64_MAX)),
    "index.interval.bytes": ("4096", integer(0, _INT32_MAX)),
    "max.decompressed.message.bytes": ("2147483639", choice("2147483639")),
    "preallocate": ("false", boolean),
    "remote.copy.lag.bytes": ("0", integer(-1, INT64_MAX)),
    "remote.copy.lag.ms": ("0", integer(-1, INT64_MAX)),
    "remote.log.delete.on.disable": ("false", boolean),
    "segment.index.bytes": ("10485760", integer(4, _INT32_MAX)),
    "segment.jitter.ms": ("0", integer(0, INT64_MAX)),
}
INERT_KEYS: Final[Mapping[str, ConfigKey]] = {
    name: ConfigKey(
        name=name,
        default=default,
        parse=parse,
        description="Stored for Kafka's tools. It has no effect.",
    )
    for name, (default, parse) in _DEFINITIONS.items()
}


def check_flush_settings(overrides: Mapping[str, str]) -> None:
    """Raise `InvalidConfig` for a limit on unflushed records that nothing would enforce."""
    for name in ("flush.messages", "flush.ms") if overrides.get("flush.mode") == "async" else ():
        if int(overrides.get(name, INT64_MAX)) < INT64_MAX:
            raise InvalidConfig(
                f"{name} cannot be used with flush.mode=async",
                hint=f"set flush.mode=sync to flush every record before it is acknowledged, or unset {name}",
                key=name,
            )
