"""Runs the same AMQP sequences on logcluster and RabbitMQ 4; amqp-compatibility.md must list what differs.

`DIFFERENTIAL_SEED=100 pytest tests/differential/test_against_rabbitmq.py` generates other sequences.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from amqp_listed import LISTED
from amqp_pair import Diverged, Pair, Server
from amqp_sequences import SEQUENCES

from bench.compare import installs
from bench.rabbitmq_cluster import free_ports, rabbitmq, running, wait_for_port
from logcluster.testing import Cluster

pytestmark = [
    pytest.mark.long,
    pytest.mark.cluster,
    pytest.mark.timeout(1_800),
    pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated"),
]

MANUAL = Path(__file__).parents[2] / "docs/reference/amqp-compatibility.md"


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    try:
        prefix = installs.rabbitmq(None, Path(tempfile.gettempdir(), "logcluster-rabbitmq")).path
    except (RuntimeError, subprocess.CalledProcessError) as error:
        pytest.skip(f"LOGCLUSTER IS NOT COMPARED WITH RABBITMQ: {error}")
    folder, ports = tmp_path_factory.mktemp("rabbitmq"), free_ports(2)
    settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {ports[0]}\n"
    console = [sys.executable, "-m", "logcluster", "console", "--port", ports[1], "--bootstrap"]
    with (
        rabbitmq(prefix, folder, node_count=1, plugins=["rabbitmq_management"], settings=settings) as (urls, _),
        Cluster.sync(brokers=1, settings={"queues": {"partitions": 1}}) as cluster,
        running([*console, cluster.bootstrap], folder, dict(os.environ)) as process,
    ):
        wait_for_port(process, ports[1])
        yield [
            Server(urlsplit(url).port, f"http://127.0.0.1:{port}/api")
            for url, port in zip((urls[0], cluster.amqp_urls[0]), ports, strict=True)
        ]


@pytest.fixture(autouse=True)
def quiet_client(caplog):
    caplog.set_level("ERROR", "pika")


def _difference(servers, sequence):
    """Expiry and dead letters are asynchronous, so a difference counts only if a slower run also has one."""
    for slowness in (1, 3):
        with closing(Pair(servers, slowness)) as pair:
            try:
                sequence(pair)
            except Diverged as error:
                transcript = str(error)
                print(f"at slowness {slowness}:", *transcript.splitlines()[len(pair.steps) - 1 :], sep="\n  ")
            else:
                return ""
    return transcript


@pytest.mark.parametrize("sequence", SEQUENCES)
def test_generated_sequences_have_the_same_outcome(servers, sequence):
    first = int(os.environ.get("DIFFERENTIAL_SEED", "0"))
    seeds = range(first, first + SEQUENCES[sequence])
    with ThreadPoolExecutor(4) as pool:
        found = pool.map(lambda seed: _difference(servers, lambda pair: sequence(pair, random.Random(seed))), seeds)
    problems = [f"seed {seed}:\n{transcript}" for seed, transcript in zip(seeds, found, strict=True) if transcript]
    assert not problems, "fix these differences, or add them to amqp_listed.py:\n" + "\n\n".join(problems)


@pytest.mark.parametrize("sequence", LISTED)
def test_a_known_difference_exists_and_is_in_the_manual(servers, sequence):
    subject, difference = LISTED[sequence]
    assert difference in _difference(servers, sequence)
    assert f"\n| {subject} |" in MANUAL.read_text(encoding="utf-8")
