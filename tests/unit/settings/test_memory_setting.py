"""`node.memory_bytes` scales the pools that nobody has set, and its default comes from the control group."""

from __future__ import annotations

from pathlib import Path

import pytest

from logcluster.config import examine
from logcluster.config.live import LiveSettings
from logcluster.config.memory import BASE_BYTES, scaled_to_memory
from logcluster.config.pools import PoolsSection
from logcluster.model.limits import MIB
from logcluster.runtime.memory_limit import memory_limit_bytes

REQUIRED = ["cluster.id=c", "node.id=0", 'quorum.voters=["0@localhost:7071"]', "data.dir=/data"]
QUARTER_BYTES = BASE_BYTES + (2_048 * MIB - BASE_BYTES) // 4


def settings(*overrides: str) -> LiveSettings:
    examined = examine(None, [*REQUIRED, *overrides])
    return LiveSettings(*scaled_to_memory(examined.require(), examined.sources))


@pytest.mark.parametrize("memory_bytes", [0, 2_048 * MIB])
def test_the_defaults_are_those_for_two_gibibytes(memory_bytes: int) -> None:
    assert settings(f"node.memory_bytes={memory_bytes}").current.pools == PoolsSection()


def test_memory_pools_scale_and_disk_pools_do_not() -> None:
    live = settings(f"node.memory_bytes={QUARTER_BYTES}")
    assert live.current.pools.groups_bytes_max == 24 * MIB
    assert live.current.listeners.request_bytes_max == 64 * MIB
    assert live.current.pools.mqtt_queued_bytes_max == PoolsSection().mqtt_queued_bytes_max
    assert live.source_of("pools.groups_bytes_max") == "default"


@pytest.mark.parametrize("size_bytes", [PoolsSection().groups_bytes_max, 5_000])
def test_a_pool_that_was_set_keeps_its_size(size_bytes: int) -> None:
    live = settings(f"node.memory_bytes={QUARTER_BYTES}", f"pools.groups_bytes_max={size_bytes}")
    assert live.current.pools.groups_bytes_max == size_bytes


def test_no_pool_vanishes_in_a_tiny_container() -> None:
    assert min(settings("node.memory_bytes=1").current.pools.sizes().values()) == MIB


@pytest.mark.parametrize(
    ("groups", "files", "limit"),
    [
        ("0::/", {"memory.max": "1000"}, 1_000),
        ("0::/", {"memory.max": "max"}, None),
        ("0::/pods/a/b", {"pods/a/b/memory.max": "max", "pods/a/memory.max": "700", "pods/memory.max": "900"}, 700),
        ("5:cpu:/x\n4:memory:/docker/1\n0::/", {"memory/memory.limit_in_bytes": "500"}, 500),
        ("4:cpu,memory:/unit", {"memory/unit/memory.limit_in_bytes": "300"}, 300),
        ("4:memory:/", {"memory/memory.limit_in_bytes": "9223372036854771712"}, None),
        ("nonsense", {}, None),
        (None, {}, None),
    ],
)
def test_the_limit_of_the_control_group(
    tmp_path: Path, groups: str | None, files: dict[str, str], limit: int | None
) -> None:
    contents = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (contents | ({} if groups is None else {"proc/self/cgroup": groups})).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert memory_limit_bytes(tmp_path) == limit
