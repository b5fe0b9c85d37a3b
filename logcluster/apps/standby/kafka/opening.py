"""Connects to a Kafka cluster by the address that a user gives.

Modules that need recent Kafka libraries are imported only after the versions have been checked.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from logcluster.apps.standby.kafka.properties import Security, load_security
from logcluster.apps.standby.source import Source
from logcluster.model.errors import InvalidConfig, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.runtime.packages import require_release

SCHEME: Final = "kafka://"
_PROBE_TIMEOUT_MS: Final = 2_000


def _endpoints(address: str) -> list[Endpoint]:
    if "@" in address:
        raise InvalidConfig(
            "the address of the source must not contain a user or password",
            hint="put them in a Kafka client properties file, and pass that with --source-config FILE",
        )
    try:
        return [Endpoint.parse(part.strip().removeprefix(SCHEME).removesuffix("/")) for part in address.split(",")]
    except ValueError as error:
        raise InvalidConfig(str(error), hint=f"write the source as {SCHEME}HOST:PORT[,HOST:PORT...]") from None


@asynccontextmanager
async def open_kafka_source(
    address: str, config_path: Path | str | None = None, *, selects: Callable[[str], bool] = lambda _: True
) -> AsyncIterator[Source]:
    """Yield a Kafka cluster as a source. Connections are opened on demand.

    Args:
        address: one or more `HOST:PORT`, separated by commas, with or without `kafka://`.
        config_path: a Kafka client properties file with the settings for TLS and SASL.
        selects: whether a topic is followed. The others need neither a leader nor permissions.

    Raises:
        InvalidConfig: the address or the file cannot be used, or a library is missing or too old.
    """
    bootstrap = _endpoints(address)
    security = load_security(Path(config_path)) if config_path else Security()
    require_release("following Kafka", "kafka-python", "3.0.12")
    from logcluster.apps.standby.kafka.cluster import KafkaCluster
    from logcluster.apps.standby.kafka.source import KafkaSource

    async with aclosing(KafkaCluster(bootstrap, security)) as cluster:
        yield KafkaSource(cluster, selects)


async def is_kafka(address: str) -> bool:
    """Whether one of the addresses answers Kafka's protocol. A listener with TLS is not recognized."""
    with suppress(InvalidConfig):
        from logcluster.apps.standby.kafka.connection import Connections

        async with aclosing(Connections(Security(), timeout_ms=_PROBE_TIMEOUT_MS)) as connections:
            for endpoint in _endpoints(address):
                with suppress(LogClusterError):
                    await connections.connect(endpoint)
                    return True
    return False
