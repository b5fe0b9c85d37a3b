"""`logcluster mqtt` and `logcluster backup` against real brokers and MQTT connections."""

import json
import shlex
import time
from urllib.parse import urlsplit

import pytest
from support.mqtt_socket import mqtt_socket
from typer.testing import CliRunner

from logcluster.cli.admin import mqtt as commands
from logcluster.cli.app import app
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.properties import Property
from logcluster.testing import InProcessCluster

pytestmark = pytest.mark.cluster
KEPT = {Property.SESSION_EXPIRY: 3_600}
REVERSING = "\u202eevil"


def run(line, *words, code=0):
    result = CliRunner().invoke(app, [*shlex.split(line), *map(str, words)])
    assert result.exit_code == code, (result.output, result.exception)
    return result


def facts(line, *words):
    return json.loads(run(line, *words, "-o", "json").stdout)


@pytest.fixture(scope="module")
def port():
    with InProcessCluster(mqtt=True, settings={"mqtt": {"partitions": 2}}) as cluster:
        yield urlsplit(cluster.mqtt_url).port


def test_mqtt_session_commands_list_describe_and_delete(port, monkeypatch, tmp_path):
    monkeypatch.setattr(commands, "PAGE_ENTRIES_MAX", 1)
    with mqtt_socket(port) as sleeper, mqtt_socket(port) as live, mqtt_socket(port) as odd:
        sleeper.connect("lamp-1", properties=KEPT).subscribe(b"lamps/#", 1)
        sleeper.disconnect()
        odd.connect(REVERSING)
        live.connect("lamp-2").publish(b"lamps/1", b"on")
        while (found := facts("mqtt session describe lamp-1"))["queued"] < 1 or found["state"] == "connected":
            time.sleep(0.02)
        assert (found["expires_ms"], found["broker_id"]) == (found["disconnected_ms"] + 3_600_000, None)
        assert [one["topic_filter"] for one in found["subscriptions"]] == ["lamps/#"]
        assert "1 message" in run("mqtt session describe lamp-1").stdout
        table = run("mqtt session ls").stdout
        assert "evil" in table and REVERSING not in table
        first = facts("mqtt session ls lamp --limit 1")
        assert (first["sessions"][0]["name"], first["count"], first["next_after"]) == ("lamp-1", 2, "lamp-1")
        assert [one["name"] for one in facts("mqtt session ls --state connected")["sessions"]] == ["lamp-2", REVERSING]
        assert "1 of 3" in run("mqtt session ls --limit 1").stderr
        assert "1 MQTT session" in run("backup create", tmp_path).stdout

        assert facts("mqtt session delete lamp-2") == {"name": "lamp-2", "deleted": True}
        assert live.receive()[:2] == (p.DISCONNECT, 0x98)
    assert "mqtt session ls" in run("mqtt session delete lamp-2", code=3).stderr
    assert not facts("mqtt session delete lamp-2 --if-exists")["deleted"]
    assert "UTF-8" in run("mqtt session describe", "\udcff", code=1).stderr


def test_mqtt_retained_commands_list_and_delete(port, monkeypatch):
    monkeypatch.setattr(commands, "PAGE_ENTRIES_MAX", 2)
    with mqtt_socket(port) as device:
        device.connect()
        for topic, payload in ((b"a/1", b"\x1b[2J"), (b"a/2", b"\xff"), (b"a/3", b"x" * 2_000), (b"b", b"kept")):
            device.publish(topic, payload, retain=True)
        assert "PROPERTIES" not in run("mqtt retained ls").stdout
        device.publish(b"b", b"kept", retain=True, properties={Property.USER_PROPERTY: [("unit", "\u202eC")]})
    assert facts("mqtt retained ls b")["messages"][0]["properties"]["headers"] == {"unit": "\u202eC"}
    table = run("mqtt retained ls").stdout
    assert "unit=\\u202eC" in table
    assert "\x1b" not in table and "x..." in table
    _, binary, long = facts("mqtt retained ls a/+")["messages"]
    assert (binary["payload"], binary["payload_base64"], long["payload"]) == (None, "/w==", "x" * 2_000)
    assert "wildcard" in run("mqtt retained ls a+", code=1).stderr
    assert facts("mqtt retained delete a/#") == {"topics": ["a/1", "a/2", "a/3"]}
    assert [one["topic"] for one in facts("mqtt retained ls")["messages"]] == ["b"]
    run("mqtt retained delete b --yes")
    assert "has no retained message" in run("mqtt retained delete b --yes", code=3).stderr
    assert facts("mqtt retained ls") == {"messages": [], "next_after": None}
