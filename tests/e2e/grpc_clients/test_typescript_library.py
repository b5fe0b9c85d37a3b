"""Runs the formatter and the unit tests of the TypeScript library, which its build has type-checked."""

import os
import subprocess
from pathlib import Path

import pytest
from grpc_programs import packaged
from support.cluster.certificate_files import Files

pytestmark = [pytest.mark.medium, pytest.mark.timeout(600)]
VECTORS = Path(__file__).parents[3] / "clients/testdata/vectors.json"
HANDSHAKE = """
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createSecureServer } from "node:http2";
import { connect } from "@logcluster/grpc";

const [host, ...files] = process.argv.slice(1);
const [ca, cert, key] = files.map((file) => readFileSync(file));
const end = (outcome) => process.stdout.write(outcome, () => process.exit());
const server = createSecureServer({ cert, key }).listen(0, host);
server.on("stream", ({ session }) => end(`server name: ${session.socket.servername}`));
await once(server, "listening");
await connect(`${host}:${server.address().port}`, { tls: { ca }, timeoutMs: 2_000 }).catch((error) => end(`${error}`));
"""


def test_the_library_is_formatted_and_passes_its_unit_tests():
    folder = packaged("typescript") / "clients/typescript"
    environment = os.environ | {"LOGCLUSTER_VECTORS": str(VECTORS)}
    done = subprocess.run(
        ["npm", "test"], cwd=folder, env=environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("host", "certified", "outcome"),
    [
        ("127.0.0.1", "127.0.0.1", "server name: false"),
        ("localhost", "localhost", "server name: localhost"),
        ("127.0.0.1", "localhost", "does not match certificate"),
        ("localhost", "127.0.0.1", "does not match certificate"),
    ],
)
def test_tls_verifies_the_host_and_sends_only_a_name_as_the_server_name(tmp_path, host, certified, outcome):
    files = Files(tmp_path)
    command = ["node", "--input-type=module", "-e", HANDSHAKE, host, files.ca_file, *files.issue("node", certified)]
    folder = packaged("typescript") / "clients/typescript"
    assert outcome in subprocess.check_output(command, cwd=folder, text=True, timeout=60)
