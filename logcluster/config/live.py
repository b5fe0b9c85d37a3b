"""The current settings of a running node. Components read dynamic settings here, and nowhere else."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeVar

from logcluster.config.dynamic import Resolved, all_settings
from logcluster.config.node import NodeConfig

Selected = TypeVar("Selected")


class LiveSettings:
    """Holds the configuration in effect, and tells components when their part of it changes.

    Args:
        static: the configuration that the node started with.
        sources: where each value of `static` came from, if it is not a default; see `Examined.sources`.

    Attributes:
        current: `static` with the dynamic values applied. Read it at each use, or use `watch`.
        ignored: the reason, for each setting whose dynamic value is not in effect on this node.
        metadata_offset: the offset of the metadata whose values are in effect; 0 until the node has caught up.
    """

    def __init__(self, static: NodeConfig, sources: Mapping[str, str] | None = None) -> None:
        self.static = static
        self.current = static
        self.ignored: Mapping[str, str] = {}
        self.metadata_offset = 0
        self._static_sources = sources or {}
        self._dynamic_sources: Mapping[str, str] = {}
        self._watchers: list[Callable[[NodeConfig, NodeConfig], None]] = []

    def watch(self, select: Callable[[NodeConfig], Selected], apply: Callable[[Selected], object]) -> None:
        """Call `apply` with the result of `select` whenever that result changes. Neither may block or raise."""

        def compare(before: NodeConfig, after: NodeConfig) -> None:
            selected = select(after)
            if selected != select(before):
                apply(selected)

        self._watchers.append(compare)

    def update(self, resolved: Resolved) -> None:
        """Put a new configuration into effect."""
        before, self.current = self.current, resolved.config
        self._dynamic_sources, self.ignored = resolved.sources, resolved.ignored
        for watcher in self._watchers:
            watcher(before, self.current)

    def source_of(self, name: str) -> str:
        """Return where the current value of a setting comes from."""
        return self._dynamic_sources.get(name) or self.static_source_of(name)

    def static_source_of(self, name: str) -> str:
        """Return where the value that the node started with comes from."""
        setting = all_settings()[name]
        return self._static_sources.get(name, "default" if setting.value_in(self.static) == setting.default else "file")
