"""The cluster, the drivers and the scene of the conformance tests. Each file has its own cluster and drivers."""

import asyncio
import sys
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path

import pytest
import pytest_asyncio
from conformance_scene import FORBIDDEN, LIBRARY_LANGUAGES, PASSWORD, Scene
from grpc_programs import built
from support.cluster.certificate_files import Files

from chaos.foreign.driver import run_driver
from chaos.foreign.libraries import LIBRARIES
from chaos.workloads.balancer import LoadBalancer
from logcluster import Acl, AclOperation, ResourceType
from logcluster.testing import Cluster

shared = pytest_asyncio.fixture(scope="module", loop_scope="module")
NUMBERS = count()
RIGHTS = [
    (AclOperation.READ, ResourceType.TOPIC),
    (AclOperation.WRITE, ResourceType.TOPIC),
    (AclOperation.CREATE, ResourceType.TOPIC),
    (AclOperation.DESCRIBE_CONFIGS, ResourceType.TOPIC),
    (AclOperation.READ, ResourceType.GROUP),
    (AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID),
]


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return Files(tmp_path_factory.mktemp("tls"))


@shared
async def brokers(files):
    cert_file, key_file = files.issue("node", "127.0.0.1", "localhost")
    settings = {
        "tls": {"ca_file": str(files.ca_file), "cert_file": str(cert_file), "key_file": str(key_file)},
        # Builds compete for the processor.
        "broker": {"session_timeout_ms": 20_000},
        "quorum": {"election_timeout_ms": 3_000},
        "groups": {"partitions": 3, "initial_rebalance_delay_ms": 0},
        **{section: {"partitions": 3} for section in ("transactions", "queues", "schedules")},
    }
    async with Cluster(3, settings=settings, tls=files.tls(), ready_timeout_ms=120_000) as cluster:
        yield cluster


@shared
async def python(brokers):
    async with brokers.client() as client:
        await client.admin.create_user("root", PASSWORD)
    async with brokers.client(user="root", password=PASSWORD) as client:
        await client.admin.create_user("app", PASSWORD)
        await client.admin.create_acls([Acl.allow("User:app", *right, "app.", prefixed=True) for right in RIGHTS])
        await client.admin.create_topic(FORBIDDEN, partitions=1)
        yield client


def command_of(language):
    if language == "python":
        return sys.executable, str(Path(__file__).parent / "drivers/python/driver.py")
    return LIBRARIES[language].command(built(LIBRARIES[language]))


@shared
async def driver_of():
    """A parametrized fixture would restart the drivers whenever the random order changes the language."""
    drivers = {}

    async def get(language):
        if language not in drivers:
            drivers[language] = None
            try:
                command = await asyncio.to_thread(command_of, language)
            except pytest.skip.Exception:
                del drivers[language]
                raise
            drivers[language] = await stack.enter_async_context(run_driver(command))
        return drivers[language] or pytest.fail("the build has failed; see the first error")

    async with AsyncExitStack() as stack:
        yield get


@pytest.fixture(params=LIBRARY_LANGUAGES)
def language(request):
    return request.param


@pytest_asyncio.fixture(loop_scope="module")
async def scene(language, driver_of, brokers, python, files):
    driver = await driver_of(language)
    addresses = [("127.0.0.1", int(each.rpartition(":")[2])) for each in brokers.bootstrap.split(",")]
    async with LoadBalancer(addresses) as balancer:
        scene = Scene(f"app.{next(NUMBERS)}", language, python, driver, balancer, str(files.ca_file))
        scene.client = await scene.connect()
        yield scene
        balancer.is_down = False
        await asyncio.wait([client.start("close").response for client in scene.clients], timeout=5)
