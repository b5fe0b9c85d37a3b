"""Each of the four languages reads what the others have written, through a registry with TLS and a login.

Each program in codec_programs/ spells out the same three values. `write` sends them with its language as the key, and
prints the errors of three codecs that cannot be made. `read` prints whether each record up to the key `end` is equal to
its own value, and then the error of reading an order as another message.
"""

import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from types import SimpleNamespace

import pytest
from e2e_support import ROOT
from google.protobuf import descriptor_pool, json_format, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_programs import GO_FLAGS, built
from support.cluster.certificate_files import Files
from support.schema_registry import running_registry

from chaos.foreign.clients import ForeignKind
from chaos.foreign.libraries import DRIVERS, PACKAGES, QUICK_JVM, TOOLS
from logcluster.schemas import JsonSchema, Protobuf, SchemaRegistry
from logcluster.schemas.wire_format import read_schema_id
from logcluster.sync import connect
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
PROGRAMS = "tests/e2e/grpc_clients/codec_programs"
PROTOC = (sys.executable, "-m", "grpc_tools.protoc", f"-I{PROGRAMS}/proto", "shop/money.proto", "shop/order.proto")
JVM = ("env", f"JDK_JAVA_OPTIONS={' '.join(QUICK_JVM)}")
GO_PLUGIN = "google.golang.org/protobuf/cmd/protoc-gen-go"
GENERATION = {
    "go": (
        ("sh", "-c", 'go -C required/clients/go build -o "$PWD" "$@"', "sh", *GO_FLAGS, GO_PLUGIN),
        (*PROTOC, "--plugin=./protoc-gen-go", f"--go_out=module=exchange:{PROGRAMS}/go"),
    ),
    "typescript": (
        ("npm", "install", "--no-audit", "--no-fund", "--prefer-offline", f"--prefix={PROGRAMS}/typescript"),
        (
            *PROTOC,
            f"--plugin={PROGRAMS}/typescript/node_modules/.bin/protoc-gen-es",
            f"--es_out=target=ts,import_extension=js:{PROGRAMS}/typescript",
        ),
    ),
    "java": ((*JVM, "mvn", "-q", "-B", "-f", f"{PROGRAMS}/java/generate.xml", "generate-sources"),),
}

LINE = {"price": {"currency_code": "€", "cents": str(2**63 - 1)}, "serial": str(2**53 + 1)}
ORDER = {
    "counts": {"a": "-1"},
    "id": str(2**64 - 1),
    "balance": str(-(2**63)),
    "placed_at": "1970-01-01T00:00:01.000000002Z",
    "lines": [LINE],
    "note": "",
}


@dataclass
class Event:
    id: int
    balance: int
    count: int


EVENT = Event(2**64 - 1, -(2**53) - 1, 3)
AS_JSON = {"orders": ORDER, "lines": LINE, "events": asdict(EVENT)}


def program(language):
    project, install = f"{PROGRAMS}/{language}", f"{DRIVERS}/install"
    kind = ForeignKind(
        f"codecs-{language}",
        lambda _: (),
        TOOLS[language],
        (*GENERATION[language], (*JVM, install, language, "required/package", project)),
        folders=(install, f"{PROGRAMS}/proto", project),
        requires=PACKAGES[language],
    )
    folder = built(kind) / project
    return {
        "go": (folder / "build/exchange",),
        "typescript": ("node", folder / "dist/exchange.js"),
        "java": ("java", *QUICK_JVM, "-cp", f"{folder}/target/classes:{folder}/target/dependency/*", "Exchange"),
    }[language]


def message_classes(folder, *, is_moved=False):
    """Order and Order.Line. If they are moved, Refund precedes them in their file."""
    options = "--include_imports", f"--descriptor_set_out={folder}/descriptors"
    subprocess.run([*PROTOC, *options], cwd=ROOT, check=True)
    pool = descriptor_pool.DescriptorPool()
    for file in FileDescriptorSet.FromString((folder / "descriptors").read_bytes()).file:
        if is_moved and file.name == "shop/order.proto":
            file.message_type.reverse()
        pool.Add(file)
    return [message_factory.GetMessageClass(pool.FindMessageTypeByName(f"shop.{n}")) for n in ("Order", "Order.Line")]


def output(*command, env=None):
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env=env)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    """Python has written first and last, and the other three at the same time."""
    programs = {language: program(language) for language in TOOLS}
    folder = tmp_path_factory.mktemp("codecs")
    files, password_file = Files(folder), folder / "password"
    password_file.write_text("root-password")
    cert, key = files.issue("registry", "127.0.0.1")
    login = "--user", "root", "--password-file", str(password_file)
    with Cluster.sync(brokers=1, settings={"broker": {"session_timeout_ms": 20_000}}) as cluster:
        with connect(cluster.bootstrap) as client:
            for topic in AS_JSON:
                client.admin.create_topic(topic, partitions=1)
            client.admin.create_user("root", "root-password")
        with (
            running_registry(cluster.bootstrap, *login, "--cert", str(cert), "--key", str(key)) as served,
            connect(cluster.bootstrap, user="root", password_file=password_file) as client,
        ):
            registry = SchemaRegistry(
                served.url, user="root", password_file=password_file, tls=files.tls(), timeout_ms=60_000
            )

            def values(order, line):
                return {
                    "orders": (Protobuf(order, registry=registry), json_format.ParseDict(ORDER, order())),
                    "lines": (Protobuf(line, registry=registry), json_format.ParseDict(LINE, line())),
                    "events": (JsonSchema(Event, registry=registry), EVENT),
                }

            def write(topic, key, codec, value):
                with client.producer(value_type=codec, key_type=str) as producer:
                    producer.send(topic, value, key=key)

            def run(language, action):
                arguments = cluster.bootstrap, served.url, files.ca_file, password_file, JsonSchema(Event).schema.text
                return output(*programs[language], action, *arguments)

            def consume(topic):
                settings = {"LOGCLUSTER_REGISTRY_URL": served.url, "SSL_CERT_FILE": str(files.ca_file)}
                arguments = "consume", topic, "--until", "end", "--bootstrap", cluster.bootstrap, *login
                return output(sys.executable, "-m", "logcluster", *arguments, env=os.environ | settings)

            write("orders", "moved", *values(*message_classes(folder, is_moved=True))["orders"])
            with ThreadPoolExecutor() as pool:
                refusals = list(pool.map(lambda language: run(language, "write"), programs))
            current = values(*message_classes(folder))
            for topic, (codec, value) in current.items():
                write(topic, "end", codec, value)
            yield SimpleNamespace(client=client, values=current, refusals=refusals, run=run, consume=consume)


def records(scene, topic, **types):
    with scene.client.consumer(topic, start="earliest", until="end", key_type=str, **types) as consumer:
        return {record.key: record.value for record in consumer}


@pytest.mark.parametrize("topic", AS_JSON)
def test_python_and_consume_read_all_languages_which_share_one_id(scene, topic):
    codec, value = scene.values[topic]
    keys = [*TOOLS, "end", *(["moved"] if topic == "orders" else [])]
    assert records(scene, topic, value_type=codec) == dict.fromkeys(keys, value)
    assert len({read_schema_id(data) for key, data in records(scene, topic).items() if key != "moved"}) == 1
    assert [json.loads(line) for line in scene.consume(topic)] == [AS_JSON[topic]] * len(keys)


@pytest.mark.parametrize("language", [pytest.param("go", id="golang"), "typescript", "java"])
def test_a_library_reads_all_languages_but_no_other_message(scene, language):
    *lines, refusal = scene.run(language, "read")
    assert lines == [f"{topic} {key} true" for topic in AS_JSON for key in records(scene, topic)]
    assert re.fullmatch(r"the value is message \[0] of schema \d+, not shop\.Money", refusal)


def test_an_incompatible_or_missing_schema_is_refused(scene):
    assert scene.refusals == [["IncompatibleSchema", "SchemaNotFound", "IncompatibleSchema"]] * len(TOOLS)
