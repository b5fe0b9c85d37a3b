"""The ports, directories and node.toml of each node in a local cluster.

Node *i* of a dev cluster listens for gRPC on `port + 10*i`, and on the next six ports for the lane, HTTP, Kafka,
AMQP, MQTT and SQS. A test cluster uses free ports instead. The first three nodes are controllers and brokers; further
nodes are brokers only. A node that is added to a running cluster is a broker and a standby controller, so it can
replace a voter.
"""

from __future__ import annotations

import json
import re
import socket
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from logcluster.model.balance import DECOMMISSIONED_FILE
from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import VOTERS_MAX
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.runtime.files import write_whole
from logcluster.testing.devcluster.port_claims import claim_port

CONTROLLERS_MAX: Final = 3
PORT_STEP: Final = 10
PORT_LAST: Final = 65_535
FREE_PORT_FIRST: Final = 10_000
FREE_PORT_LAST: Final = 32_000
"""Linux takes ports of outgoing connections from above this range, so a restarted node finds its port free."""

DEV_GROUP_PARTITIONS: Final = 8
"""Of the internal topic of consumer groups: enough for a cluster on one machine."""

OPTIONAL_PROTOCOLS: Final = ("amqp", "mqtt", "sqs")
"""A node starts without these listeners if their ports are taken: directories of 0.2.0 reserved none."""

Settings = Mapping[str, Mapping[str, object]]
"""Additions to node.toml: section -> key -> value; None: the key is left out."""


class NodePorts(NamedTuple):
    """The listener ports of one node."""

    grpc: int
    """The port of the gRPC listener."""
    lane: int
    """The port of the lane listener."""
    http: int
    """The port of the HTTP listener."""

    @property
    def kafka(self) -> int:
        """The port of the Kafka listener, which follows the HTTP port."""
        return self.http + 1

    @property
    def amqp(self) -> int:
        """The port of the AMQP listener, which follows the Kafka port."""
        return self.http + 2

    @property
    def mqtt(self) -> int:
        """The port of the MQTT listener, which follows the AMQP port."""
        return self.http + 3

    @property
    def sqs(self) -> int:
        """The port of the SQS listener, which follows the MQTT port."""
        return self.http + 4


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlan:
    """The addresses and files of one node of a local cluster."""

    node_id: int
    """The node id."""
    host: str
    """The address that the node listens on."""
    ports: NodePorts
    """The listener ports."""
    directory: Path
    """The directory that contains the node's configuration, data and log file."""
    is_controller: bool
    """Whether the node is one of the initial voters of the metadata quorum."""
    machine: str = ""
    """The machine name that the node reports. If empty, it reports the real machine."""
    rack: str = ""
    """The rack that the node reports, if any."""
    is_standby: bool = False
    """Whether the node was added later, as a broker that can be made a voter."""
    is_gateway: bool = False
    """Whether the node was added later, as a broker that hosts no replicas."""

    @property
    def roles(self) -> list[str]:
        """The value of `node.roles`."""
        return ["controller", "broker"] if self.is_controller or self.is_standby else ["broker"]

    @property
    def is_decommissioned(self) -> bool:
        """Whether the node has left the cluster for good. It then records this in its data directory, and exits."""
        return (self.data_directory / DECOMMISSIONED_FILE).exists()

    @property
    def config_path(self) -> Path:
        """The path of `node.toml`."""
        return self.directory / "node.toml"

    @property
    def data_directory(self) -> Path:
        """The data directory."""
        return self.directory / "data"

    @property
    def log_path(self) -> Path:
        """The path of the log file."""
        return self.directory / "node.log"

    @property
    def secret_path(self) -> Path:
        """The path of the cluster secret, which is next to the directories of the nodes."""
        return self.directory.parent / "cluster.secret"

    @property
    def grpc_endpoint(self) -> str:
        """The gRPC address, as `HOST:PORT`."""
        return f"{self.host}:{self.ports.grpc}"

    @property
    def lane_endpoint(self) -> str:
        """The lane address, as `HOST:PORT`."""
        return f"{self.host}:{self.ports.lane}"

    @property
    def kafka_endpoint(self) -> str:
        """The Kafka address, as `HOST:PORT`."""
        return f"{self.host}:{self.ports.kafka}"


def dev_ports(first_port: int, count: int) -> list[NodePorts]:
    """The ports of `count` nodes from `first_port` on.

    Raises:
        InvalidRequest: the last port would exceed 65535 or the first is below 1.
    """
    last_port = first_port + PORT_STEP * (count - 1) + 3
    if first_port < 1 or last_port > PORT_LAST:
        raise InvalidRequest(
            f"ports {first_port} to {last_port} must all be within 1..65535", hint="choose another --port"
        )
    starts = [first_port + PORT_STEP * index for index in range(count)]
    return [NodePorts(grpc=start, lane=start + 1, http=start + 2) for start in starts]


def free_ports(count: int, randomness: Random, *, host: str = "127.0.0.1") -> list[NodePorts]:
    """Return ports for `count` nodes that are free, and that no concurrent call in any process returns.

    Raises:
        InvalidRequest: A thousand attempts found too few.
    """
    found: list[NodePorts] = []
    for _ in range(1000):
        if len(found) == count:
            return found
        start = randomness.randrange(FREE_PORT_FIRST, FREE_PORT_LAST, PORT_STEP)
        ports = NodePorts(grpc=start, lane=start + 1, http=start + 2)
        is_free = all(port_is_free(host, port) for port in (*ports, ports.kafka, ports.amqp, ports.mqtt, ports.sqs))
        if is_free and ports not in found and claim_port(host, start):
            found.append(ports)
    raise InvalidRequest(f"cannot find free ports for {count} nodes between {FREE_PORT_FIRST} and {FREE_PORT_LAST}")


def port_is_free(host: str, port: int) -> bool:
    """True when a listener could be opened there now."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return False
    return True


def listener_url(protocol: str, host: str, port: int, *, is_tls: bool) -> str:
    """Return the URL of an AMQP, MQTT or SQS listener. It has no path, which AMQP clients read differently."""
    scheme = "http" if protocol == "sqs" else protocol
    return f"{scheme}{'s' if is_tls else ''}://{host}:{port}"


def configured_text(plan: NodePlan, overrides: Sequence[str], name: str) -> str:
    """Return a setting that a node would start with, or an empty string. The node reports invalid settings itself."""
    for override in reversed(overrides):
        key, _, value = override.partition("=")
        if key.strip() == name:
            return value.strip().strip("\"'")
    section, _, key = name.partition(".")
    try:
        return str(tomllib.loads(plan.config_path.read_text(encoding="utf-8"))[section][key])
    except OSError, ValueError, KeyError, TypeError:
        return ""


def configured_port(plan: NodePlan, overrides: Sequence[str], protocol: str) -> int:
    """Return the optional port that a node would open, or 0. The node.toml of release 0.2.0 has none."""
    text = configured_text(plan, overrides, f"listeners.{protocol}_port")
    return min(int(text), PORT_LAST) if text.isdecimal() else 0


def plan_nodes(
    directory: Path, ports: Sequence[NodePorts], *, host: str = "127.0.0.1", machines: int = 0
) -> list[NodePlan]:
    """One plan for each entry of `ports`; ids count from 0.

    Args:
        machines: they pretend to run on so many, node *i* on machine *i* modulo `machines`; 0: all are on one.
    """
    return [
        NodePlan(
            node_id=node_id,
            host=host,
            ports=node_ports,
            directory=directory / f"node-{node_id}",
            is_controller=node_id < CONTROLLERS_MAX,
            machine=machine_name(node_id % machines) if machines else "",
        )
        for node_id, node_ports in enumerate(ports)
    ]


def plan_added_node(plans: Sequence[NodePlan], node_id: int, ports: NodePorts, *, rack: str | None = None) -> NodePlan:
    """Plan a node that joins the cluster of `plans`, on the simulated machine that has the fewest nodes.

    Args:
        rack: None chooses the rack that has the fewest nodes, if the cluster has racks.
    """
    members = [plan for plan in plans if not plan.is_decommissioned]
    return NodePlan(
        node_id=node_id,
        host=plans[0].host,
        ports=ports,
        directory=plans[0].directory.with_name(f"node-{node_id}"),
        is_controller=False,
        is_standby=True,
        machine=_least_used([plan.machine for plan in members]),
        rack=_least_used([plan.rack for plan in members]) if rack is None else rack,
    )


def _least_used(names: list[str]) -> str:
    return min(filter(None, names), key=names.count, default="")


def machine_name(number: int) -> str:
    """What a machine is called that nodes pretend to run on."""
    return f"machine-{number}"


def write_configs(plans: Sequence[NodePlan], *, cluster_id: str, settings: Settings | None = None) -> None:
    """Create each node's directory and node.toml, and the secret by which they know one another.

    `settings` are merged over the defaults.
    """
    for plan in plans:
        write_config(plan, plans, cluster_id=cluster_id, settings=settings)


def write_config(
    plan: NodePlan, plans: Sequence[NodePlan], *, cluster_id: str, settings: Settings | None = None
) -> None:
    """Like `write_configs`, for one of the nodes."""
    if "secret_file" not in (settings or {}).get("security", {}):
        make_secret_file(plan.secret_path)
    plan.directory.mkdir(parents=True, exist_ok=True)
    write_whole(plan.config_path, render_toml(plan, plans, cluster_id=cluster_id, settings=settings))


def update_voters(plans: Sequence[NodePlan]) -> None:
    """Rewrite only `quorum.voters` in each node.toml, so that a restarted node finds voters that were added later."""
    for plan in plans:
        if not plan.is_controller and plan.config_path.exists():
            lines = plan.config_path.read_text(encoding="utf-8").split("\n")
            voters = f"voters = {_toml_value(_voters(plan, plans))}"
            text = "\n".join(voters if re.fullmatch(r"voters = \[.*\]", line) else line for line in lines)
            write_whole(plan.config_path, text)


def _voters(plan: NodePlan, plans: Sequence[NodePlan]) -> list[str]:
    """An initial voter lists exactly the nodes that it bootstraps with; the others list every node that may vote."""
    found = [other for other in plans if other.is_controller]
    if not plan.is_controller:
        found = [other for other in plans if "controller" in other.roles and not other.is_decommissioned] or found
    return [f"{other.node_id}@{other.lane_endpoint}" for other in found[:VOTERS_MAX]]


def render_toml(plan: NodePlan, plans: Sequence[NodePlan], *, cluster_id: str, settings: Settings | None = None) -> str:
    """The text of one node's node.toml."""
    sections: dict[str, dict[str, object]] = {
        "cluster": {"id": cluster_id},
        "node": {"id": plan.node_id, "roles": plan.roles},
        "listeners": {
            "host": plan.host,
            "advertised_host": plan.host,
            "grpc_port": plan.ports.grpc,
            "lane_port": plan.ports.lane,
            "http_port": plan.ports.http,
            "kafka_port": plan.ports.kafka,
            "amqp_port": plan.ports.amqp if plan.ports.amqp <= PORT_LAST else 0,
            "mqtt_port": plan.ports.mqtt if plan.ports.mqtt <= PORT_LAST else 0,
            "sqs_port": plan.ports.sqs if plan.ports.sqs <= PORT_LAST else 0,
        },
        "quorum": {"voters": _voters(plan, plans)},
        "data": {"dir": str(plan.data_directory)},
        "groups": {"partitions": DEV_GROUP_PARTITIONS},
        "security": {"secret_file": str(plan.secret_path)},
    }
    if plan.machine:
        sections["node"]["machine"] = plan.machine
    if plan.rack:
        sections["node"]["rack"] = plan.rack
    if plan.is_gateway:
        sections["node"]["gateway"] = True
    if plan.is_standby:
        sections["quorum"]["standby"] = True
    for section, values in (settings or {}).items():
        sections.setdefault(section, {}).update(values)
        # None takes a key out, for nodes of a version that does not know it.
        sections[section] = {key: value for key, value in sections[section].items() if value is not None}
    lines: list[str] = []
    for section, values in sections.items():
        if not values:
            continue  # such a version may not know the section, either
        lines.append(f"[{section}]")
        lines.extend(f"{key} = {_toml_value(value)}" for key, value in values.items())
        lines.append("")
    return "\n".join(lines)


def _toml_value(value: object) -> str:
    # For strings, numbers, booleans and lists of them, JSON is TOML.
    return json.dumps(value, ensure_ascii=False)
