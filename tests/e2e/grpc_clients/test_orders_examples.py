"""The guide's programs run as printed, against the installed packages."""

import json
import signal
import subprocess
import sys

import pytest
from e2e_support import ROOT
from grpc_programs import built

from chaos.foreign.libraries import LIBRARIES, command
from logcluster.sync import connect
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def address():
    settings = {"broker": {"session_timeout_ms": 20_000}, "groups": {"partitions": 1, "initial_rebalance_delay_ms": 0}}
    with Cluster.sync(brokers=1, settings=settings) as running:
        yield running.bootstrap


@pytest.fixture
def client(address):
    with connect(address) as client:
        client.admin.create_topic("orders", partitions=3)
        yield client
        client.admin.delete_topic("orders")


def program(language, name):
    if language == "python":
        return sys.executable, "-u", ROOT / f"examples/orders/python/{name}.py"
    return command(language, name, built(LIBRARIES[language]))


@pytest.fixture
def interruptible():
    """A shell starts background jobs with SIGINT ignored, which their children would inherit."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


@pytest.mark.usefixtures("interruptible")
@pytest.mark.parametrize("language", [pytest.param("go", id="golang"), "typescript", "java", "python"])
def test_orders_are_produced_and_consumed_until_an_interrupt(address, client, language):
    for producer in (language, "python"):
        subprocess.run([*program(producer, "produce"), address], check=True, timeout=60)
    with client.consumer("orders", start="earliest", until="end") as reader:
        orders = [(record.key.decode(), json.loads(record.value)) for record in reader]
    assert len(orders) == 20 and all(key == order["customer"] for key, order in orders)

    with subprocess.Popen([*program(language, "consume"), address], stdout=subprocess.PIPE, text=True) as consumer:
        try:
            lines = [consumer.stdout.readline() for _ in orders]
            consumer.send_signal(signal.SIGINT)
            assert consumer.wait(60) in (0, 128 + signal.SIGINT)
        finally:
            consumer.kill()
    assert sorted(lines) == sorted(f"order {order['id']} for {key}\n" for key, order in orders)
    # The interrupt may arrive before the last order is acknowledged.
    assert sum(each.offset for each in client.admin.groups.offsets("billing").values()) in (19, 20)
    assert not client.admin.groups.describe("billing")[0].members
