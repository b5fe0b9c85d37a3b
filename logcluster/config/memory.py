"""Scales the defaults of the memory pools to `node.memory_bytes`. A value that was set is never changed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.config.dynamic import all_settings, with_values
from logcluster.config.node import NodeConfig
from logcluster.config.pools import DISK_POOLS, PoolsSection
from logcluster.model.limits import MIB

DEFAULTS_BYTES: Final = 2_048 * MIB
"""The memory of a process for which the defaults are made."""
BASE_BYTES: Final = 128 * MIB
"""What a process takes with empty pools."""
SCALE_MIN: Final = 1 / 16
SCALED_SETTINGS: Final = (
    *(f"pools.{name}_bytes_max" for name in PoolsSection().sizes() if name not in DISK_POOLS),
    "listeners.request_bytes_max",
    "tiering.cache_bytes_max",
)


def memory_scale(config: NodeConfig) -> float:
    """The factor for the default size of every pool and cache."""
    if not config.node.memory_bytes:
        return 1
    return max(SCALE_MIN, (config.node.memory_bytes - BASE_BYTES) / (DEFAULTS_BYTES - BASE_BYTES))


def scaled_to_memory(config: NodeConfig, sources: Mapping[str, str]) -> tuple[NodeConfig, Mapping[str, str]]:
    """Return the configuration with scaled defaults, and `sources` with those settings marked as defaults.

    Args:
        sources: see `Examined.sources`. It reveals a setting that was set to its default.
    """
    scale = memory_scale(config)
    if scale == 1:
        return config, sources
    values: dict[str, int] = {}
    for name in SCALED_SETTINGS:
        setting = all_settings()[name]
        value = setting.value_in(config)
        if name not in sources and value == setting.default and isinstance(value, int):
            values[name] = int(value * scale) // MIB * MIB
    return with_values(config, values), {**sources, **dict.fromkeys(values, "default")}
