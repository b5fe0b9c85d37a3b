"""A broker process with the users `a` and `b`, which is killed when it exceeds a memory cap."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.request import ProxyHandler, build_opener

import logcluster
from logcluster import Acl, AclOperation, ResourceType
from logcluster.config.pools import SHARE_DIVISORS
from logcluster.model.limits import KIB, MIB
from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.layout import dev_ports, plan_nodes

HOST = "127.0.0.1"
PASSWORD = "bench-password"
SMALLER_POOLS = {"mqtt_queued": 512 * MIB, "mqtt_retained": 64 * MIB}
"""These disk pools are made smaller, to save time. The memory pools have their default sizes."""
SETTINGS = {
    "pools": {f"{name}_bytes_max": size for name, size in SMALLER_POOLS.items()},
    "groups": {"partitions": None, "session_timeout_max_ms": 1_800_000},  # members stay without heartbeats
    "security": {"open_metrics": True},
}


class Metrics(NamedTuple):
    used: Counter[str]
    sizes: Counter[str]
    refusals: Counter[str]

    def share(self, pool: str) -> int:
        return self.sizes[pool] // SHARE_DIVISORS.get(pool, 2)


class Broker:
    """After `set_up`, `client` is the native client of user `a`, and `admin` has all rights.

    Attributes:
        transports: the connections of the wire clients.
        cleanups: each deletes something that a step has stored.
    """

    def __init__(self, directory: Path, port: int) -> None:
        (self.ports,) = dev_ports(port, 1)
        self.processes = NodeProcesses(plan_nodes(directory, [self.ports]), dies_with_parent=True)
        self.processes.write_configs(cluster_id="pools", settings=SETTINGS)
        self.transports: list[asyncio.Transport] = []
        self.cleanups: list[Callable[[], Awaitable[object]]] = []
        self.resident_mib = self.peak_mib = 0
        self._is_started = False

    def connect(self, user: str | None, **options: object) -> logcluster.Client:
        login = {"user": user, "password": PASSWORD} if user else {}
        return logcluster.connect(f"{HOST}:{self.ports.grpc}", request_timeout_ms=90_000, **login, **options)

    async def start(self) -> None:
        self.processes.spawn(0)
        self._is_started = True
        await self.processes.wait_ready(None, timeout_ms=120_000)

    async def kill(self) -> None:
        self._is_started = False
        if self.processes.pid(0):
            await self.processes.kill(0)

    async def set_up(self, enter: Callable[[logcluster.Client], Awaitable[logcluster.Client]]) -> None:
        async with self.connect(None) as anonymous:
            await anonymous.admin.create_user("admin", PASSWORD)
        self.admin = (await enter(self.connect("admin"))).admin
        for user in "ab":
            await self.admin.create_user(user, PASSWORD)
            acls = [
                Acl.allow(f"User:{user}", AclOperation.ALL, kind, prefix, prefixed=True)
                for kind in (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)
                for prefix in (f"{user}.", f"amqp.{user}.", f"sqs.{user}-")
            ]
            acls.append(Acl.allow(f"User:{user}", AclOperation.ALL, ResourceType.MQTT_TOPIC, f"{user}/#"))
            await self.admin.create_acls(acls)
        self.access_key = await self.admin.create_access_key("b")
        self.client = await enter(self.connect("a"))

    async def watch(self, cap_mib: int) -> str:
        """Follow the resident memory until the broker dies or exceeds the cap, and return which it was."""
        while self.peak_mib <= cap_mib:
            await asyncio.sleep(0.05)
            pid = self.processes.pid(0)
            if pid is None and self._is_started:
                return "the broker died"
            with suppress(OSError, ValueError):  # it is restarting
                peak, resident = re.findall(r"Vm(?:HWM|RSS):\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
                self.resident_mib, self.peak_mib = int(resident) // KIB, max(self.peak_mib, int(peak) // KIB)
        return f"the broker exceeded {cap_mib} MiB"

    async def metrics(self) -> Metrics:
        def scrape() -> str:
            with build_opener(ProxyHandler({})).open(f"http://{HOST}:{self.ports.http}/metrics", timeout=60) as page:
                return page.read().decode()

        def values(name: str) -> Counter[str]:
            found = re.findall(rf'\nlogcluster_{name}{{.*?(?:pool|limit)="(.*?)".*?}} (\S+)', text)
            return Counter({label: int(float(value)) for label, value in found})

        text = await asyncio.to_thread(scrape)
        return Metrics(values("pool_used_bytes"), values("pool_size_bytes"), values("limit_refusals_total"))

    async def topic(self, name: str, partitions: int = 1, config: dict[str, str] | None = None) -> str:
        await self.client.admin.create_topic(name, partitions=partitions, config=config, exist_ok=True)
        return name

    def disconnect(self) -> None:
        while self.transports:
            self.transports.pop().abort()
