"""The guide's worker and exactly-once programs continue behind its HAProxy configuration when a broker is killed."""

import json
import shutil
import signal
import subprocess
from contextlib import ExitStack
from itertools import islice

import pytest
from e2e_support import ROOT
from grpc_programs import built
from support.cluster.ports import free_base_port

from chaos.foreign.libraries import LIBRARIES, command
from logcluster.sync import connect
from logcluster.testing import Cluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("haproxy") is None, reason="haproxy is not installed"),
]
SETTINGS = {
    "groups": {"partitions": 1, "initial_rebalance_delay_ms": 0},
    "transactions": {"partitions": 1},
    "queues": {"partitions": 1},
}


def test_every_order_is_shipped_and_gets_one_invoice(tmp_path):
    folder = built(LIBRARIES["typescript"])
    with Cluster.sync(3, settings=SETTINGS) as cluster, connect(cluster.bootstrap) as client, ExitStack() as stack:

        def start(*arguments):
            process = stack.enter_context(subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True))
            stack.callback(process.kill)
            return process

        def run(name):
            return start(*command("typescript", name, folder), address)

        address = f"127.0.0.1:{free_base_port()}"
        config = (ROOT / "examples/orders/haproxy.cfg").read_text()
        for port, actual in zip((7000, 7070, 7080, 7090), (address, *cluster.bootstrap.split(",")), strict=True):
            config = config.replace(f"127.0.0.1:{port}", actual)
        (tmp_path / "haproxy.cfg").write_text(config)
        start("haproxy", "-f", tmp_path / "haproxy.cfg")
        client.admin.create_topic("orders", partitions=3)
        client.admin.create_topic("invoices", partitions=1)
        invoices = iter(stack.enter_context(client.consumer("invoices", start="earliest", isolation="read_committed")))
        invoicing, shipping = run("invoice"), run("ship")

        def order_ten():
            assert run("produce").wait(150) == 0
            assert sorted(json.loads(each.value)["order"] for each in islice(invoices, 10)) == list(range(10))
            unshipped = {f"shipped order {number}\n" for number in range(10)}
            while unshipped:
                unshipped.discard(next(shipping.stdout))

        order_ten()
        cluster.kill(0)  # The balancer has sent the first connection there.
        order_ten()
        for process in (invoicing, shipping):
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 0
        with client.consumer("invoices", start="earliest", until="end", isolation="read_committed") as reader:
            assert len(list(reader)) == 20
