"""The package allows kafka-python 2, which cannot follow Kafka. That must not affect a standby of logcluster."""

import subprocess
import sys

WITH_KAFKA_PYTHON_2 = """
import asyncio
import sys
from importlib import metadata

installed = metadata.version
metadata.version = lambda name: "2.2.0" if name == "kafka-python" else installed(name)
sys.modules["kafka"] = None

from logcluster.apps.standby.kafka import is_kafka, open_kafka_source
from logcluster.model.errors import InvalidConfig

print(asyncio.run(is_kafka("127.0.0.1:1")))
try:
    asyncio.run(open_kafka_source("kafka://127.0.0.1:1").__aenter__())
except InvalidConfig as error:
    print(error.message)
"""


def test_an_old_kafka_python_is_reported_instead_of_failing_an_import():
    finished = subprocess.run([sys.executable, "-c", WITH_KAFKA_PYTHON_2], capture_output=True, text=True, check=False)
    assert finished.stdout.splitlines() == [
        "False",
        "following Kafka requires kafka-python 3.0.12 or later, but 2.2.0 is installed",
    ], finished.stderr
