"""The package allows aiokafka 0.12, which cannot follow Kafka. That must not affect a standby of logcluster."""

import subprocess
import sys

WITH_AIOKAFKA_0_12 = """
import asyncio
from importlib import metadata

import aiokafka.protocol.api

installed = metadata.version
metadata.version = lambda name: {"aiokafka": "0.12.0", "kafka-python": "3.0.12"}.get(name) or installed(name)
vars(aiokafka.protocol.api).pop("RequestHeader_v2", None)

from logcluster.apps.standby.kafka import is_kafka, open_kafka_source
from logcluster.model.errors import InvalidConfig

print(asyncio.run(is_kafka("127.0.0.1:1")))
try:
    asyncio.run(open_kafka_source("kafka://127.0.0.1:1").__aenter__())
except InvalidConfig as error:
    print(error.message)
"""


def test_an_old_aiokafka_is_reported_instead_of_failing_an_import():
    finished = subprocess.run([sys.executable, "-c", WITH_AIOKAFKA_0_12], capture_output=True, text=True, check=False)
    assert finished.stdout.splitlines() == [
        "False",
        "following Kafka requires aiokafka 0.13 or later, but 0.12.0 is installed",
    ], finished.stderr
