"""Parsing, validation and precedence of dynamic settings."""

import asyncio

import pytest

from logcluster.config import examine, load
from logcluster.config.dynamic import all_settings, as_text, check_change, public_text, resolve
from logcluster.config.live import LiveSettings
from logcluster.core.controller.requests import AlterSettings
from logcluster.core.controller.settings import alter_settings
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import NodeSettingRecord
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidConfig, InvalidRequest, NotFound
from logcluster.rpc.lane.connection_slots import RESCUE, ConnectionSlots
from logcluster.rpc.request_budget import RequestBudget
from logcluster.wire.records import decode_snapshot, encode_snapshot

REQUIRED = ["cluster.id=c", "node.id=1", 'quorum.voters=["1@127.0.0.1:7071"]', "data.dir=/d"]
CONFIG = load(None, REQUIRED)


def check(values=None, *, unset=(), node_id=None, stored=None):
    return check_change(CONFIG, stored or {}, node_id=node_id, set_values=values or {}, unset_keys=unset)


@pytest.mark.parametrize("name", [name for name, setting in all_settings().items() if setting.scope])
def test_the_default_of_every_dynamic_setting_can_be_set(name):
    text = as_text(all_settings()[name].default)
    assert check({name: text}) == {name: text}
    assert resolve(CONFIG, cluster={name: text}, own={}).config == CONFIG


def test_values_are_stored_in_canonical_form():
    values = {"log.level": " DEBUG", "broker.validate_records": "False", "data.reserve_bytes": "1_000"}
    assert list(check(values).values()) == ["debug", "false", "1000"]


@pytest.mark.parametrize(
    ("name", "text", "message", "hint"),
    [
        ("log.levle", "debug", "unknown node setting", "did you mean log.level?"),
        ("retention.ms", "1", "unknown node setting", "topic alter"),
        ("node.id", "2", "cannot be changed while a node is running", "restart"),
        ("log.level", "loud", 'must be "debug" or', "config show log.level"),
        ("log.level", "debug\x1b[2J", r"\\u001b", "config show"),
        ("broker.retention_check_interval_ms", "0", r"milliseconds \(1 to 86400000\)", "without a unit|config show"),
        ("broker.retention_check_interval_ms", "5m", "whole number of milliseconds", "5m is 300000"),
        ("data.reserve_bytes", "1GiB", "whole number of bytes", "1GiB is 1073741824"),
        ("data.reserve_bytes", "9" * 30, "whole number", "config show"),
        ("groups.members_max", "true", "whole number", "config show"),
        ("groups.members_max", "1.5", "whole number", "config show"),
        ("broker.validate_records", "1", "true or false", "config show"),
        ("transactions.timeout_max_ms", "1000", "must be at most", "in one command"),
    ],
)
def test_a_bad_value_is_refused_with_a_hint(name, text, message, hint):
    with pytest.raises(InvalidConfig, match=message) as refusal:
        check({name: text})
    assert any(part in refusal.value.hint for part in hint.split("|"))


def test_a_setting_that_all_brokers_must_share_has_no_override():
    with pytest.raises(InvalidConfig, match="same on all nodes"):
        check({"groups.members_max": "5"}, node_id=1)


def test_settings_that_depend_on_each_other_change_together():
    both = {"transactions.timeout_default_ms": "1000", "transactions.timeout_max_ms": "1000"}
    assert check(both) == both
    with pytest.raises(InvalidConfig, match="must be at most"):
        check(unset=["transactions.timeout_default_ms"], stored={None: both})
    assert check(unset=list(both), stored={None: both}) == {}
    with pytest.raises(InvalidRequest, match="set and unset"):
        check(both, unset=list(both))


def test_a_value_of_another_version_is_ignored_and_can_be_removed():
    stored = {"log.future": "1", "log.level": "trace"}
    resolved = resolve(CONFIG, cluster=stored, own={})
    assert (resolved.config, set(resolved.ignored)) == (CONFIG, set(stored))
    assert check({"data.reserve_bytes": "1"}, unset=["log.future"], stored={None: stored})


def test_an_override_that_the_node_cannot_use_gives_way_to_the_cluster_wide_value(monkeypatch):
    name = "listeners.connections_max"

    def conflicts(config):
        return [({name}, InvalidConfig("too many"))] if config.listeners.connections_max > 5_000 else []

    monkeypatch.setattr("logcluster.config.dynamic.find_conflicts", conflicts)
    resolved = resolve(CONFIG, cluster={name: "10"}, own={name: "9000"})
    assert (resolved.config.listeners.connections_max, resolved.ignored) == (10, {name: "too many"})


def test_each_source_overrides_the_next(tmp_path):
    path = tmp_path / "node.toml"
    path.write_text("[groups]\nmembers_max = 1\ncache_keys_max = 1\n[kafka]\nnum_partitions = 1\n")
    environment = {"LOGCLUSTER_GROUPS_MEMBERS_MAX": "2", "LOGCLUSTER_GROUPS_CACHE_KEYS_MAX": "2"}
    overrides = [*REQUIRED, "groups.members_max=3", "data.reserve_bytes=3", "log.level=error"]
    examined = examine(path, overrides, environment=environment)
    settings = LiveSettings(examined.require(), examined.sources)
    cluster, own = {"data.reserve_bytes": "4", "log.level": "warning"}, {"log.level": "debug"}
    settings.update(resolve(settings.static, cluster=cluster, own=own))
    expected = {
        "log.format": ("json", "default"),
        "kafka.num_partitions": (1, "file"),
        "groups.cache_keys_max": (2, "environment"),
        "groups.members_max": (3, "command line"),
        "data.reserve_bytes": (4, "cluster"),
        "log.level": ("debug", "broker"),
    }
    known = all_settings()
    assert {name: (known[name].value_in(settings.current), settings.source_of(name)) for name in expected} == expected


def test_credentials_in_a_url_are_hidden():
    assert public_text("https://me:p@ss@idp.example/keys?token=x") == "https://[hidden]@idp.example/keys?[hidden]"


def test_stored_values_survive_a_snapshot():
    records = [NodeSettingRecord(node_id=node_id, key="log.level", value="debug") for node_id in (None, 0)]
    image, _ = EMPTY.apply(records, offset=1, term=1)
    assert decode_snapshot(encode_snapshot(image), offset=1, term=1).node_settings.keys() == {None, 0}

    # Node 0 is neither a broker nor a voter any more.
    with pytest.raises(NotFound):
        alter_settings(AlterSettings(node_id=0, set_values={"log.level": "info"}), image, lambda *_: [], index=2)
    assert alter_settings(AlterSettings(node_id=0, unset_keys=("log.level",)), image, lambda *_: [], index=2).records


@pytest.mark.parametrize("method", sorted(RESCUE))
def test_only_a_lowered_connection_limit_admits_the_config_calls(method):
    slots = ConnectionSlots(clients_max=2, nodes_max=0)
    for connection in "abc":
        slots.arrived(connection)
    assert not slots.admits("c", method)
    slots.clients_max = 1
    slots.arrived("d")
    assert slots.admits("d", method)
    assert not slots.admits("d", "/logcluster.v1.DataService/Produce")


async def test_a_larger_request_budget_admits_the_requests_that_wait():
    budget, granted = RequestBudget(1 << 20), asyncio.Event()
    leases = [
        budget.reserve(Caller(name, "lane", "127.0.0.1", ""), 300_000, on_granted=granted.set, on_stalled=lambda: None)
        for name in "ab"
    ]
    assert [lease.is_granted for lease in leases] == [True, False]
    budget.resize(8 << 20)
    assert granted.is_set()
    for lease in leases:
        lease.release()
