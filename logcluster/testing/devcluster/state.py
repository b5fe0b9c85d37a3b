"""The state file of a dev cluster, which lists its nodes, its applications and their processes.

`dev.json` is replaced atomically. If it is damaged anyway, it is rebuilt from the nodes' own files. A lock file
prevents two `logcluster dev` commands from changing one cluster at the same time.
"""

from __future__ import annotations

import fcntl
import json
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final

from logcluster.model.errors import InvalidRequest, LogClusterError, NotFound
from logcluster.runtime.files import write_whole
from logcluster.testing.devcluster.applications import find_application, plan_applications
from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.directory import STATE_FILE, chosen_directory
from logcluster.testing.devcluster.layout import (
    CONTROLLERS_MAX,
    OPTIONAL_PROTOCOLS,
    PORT_STEP,
    NodePlan,
    NodePorts,
    dev_ports,
    machine_name,
    plan_nodes,
)
from logcluster.testing.devcluster.processes import ProcessIdentity, ProcessState, find_node

STATE_VERSION: Final = 1


class DevCluster:
    """A dev cluster as stored in its directory. `processes` controls it, and `save` persists changes."""

    def __init__(
        self,
        directory: Path,
        *,
        cluster_id: str,
        processes: NodeProcesses,
        overrides: Sequence[str] = (),
        applications: Mapping[str, ProcessIdentity] | None = None,
    ) -> None:
        self.directory = directory
        self.cluster_id = cluster_id
        self.processes = processes
        self.overrides = list(overrides)
        """The `--set` options of the last `dev up`, which added nodes need too."""
        self.applications = plan_applications(directory, self.plans[0].host, self.first_port, applications or {})

    async def stop_applications(self) -> None:
        for application in self.applications.values():
            await application.stop()

    @property
    def plans(self) -> list[NodePlan]:
        return list(self.processes.plans.values())

    @property
    def first_port(self) -> int:
        """The gRPC port of node 0."""
        return self.plans[0].ports.grpc - PORT_STEP * self.plans[0].node_id

    @property
    def machines(self) -> int:
        """On how many the nodes pretend to run; 0: they do not."""
        return len({plan.machine for plan in self.plans} - {""})

    @property
    def bootstrap(self) -> str:
        """Address of the first node that has not been decommissioned."""
        return self.processes.members[0].grpc_endpoint

    @property
    def kafka_bootstrap_servers(self) -> str:
        """The bootstrap addresses for Kafka clients, separated by commas."""
        return ",".join(plan.kafka_endpoint for plan in self.processes.members)

    @property
    def bootstrap_servers(self) -> str:
        """Addresses of all nodes, with commas: whichever of them is killed, the others are found."""
        return ",".join(plan.grpc_endpoint for plan in self.processes.members)

    @classmethod
    def create(
        cls, directory: Path, *, cluster_id: str, host: str, ports: list[NodePorts], machines: int = 0
    ) -> DevCluster:
        """A cluster whose nodes are planned and not started; `machines` as of `plan_nodes`."""
        plans = plan_nodes(directory, ports, host=host, machines=machines)
        return cls(directory, cluster_id=cluster_id, processes=NodeProcesses(plans))

    @classmethod
    def load(cls, directory: Path) -> DevCluster:
        """Read the state file.

        Raises:
            NotFound: there is none.
            InvalidRequest: it cannot be read.
        """
        path = directory / STATE_FILE
        try:
            document = json.loads(path.read_text(encoding="utf-8"))
            if document["version"] != STATE_VERSION:
                raise InvalidRequest(
                    f"{path} was written by another version", hint=f"delete {directory} and start again"
                )
            return cls._from_document(directory, document)
        except FileNotFoundError:
            raise NotFound(
                f"there is no dev cluster in {directory}",
                hint="start one with `logcluster dev up`, or specify its directory with --data",
            ) from None
        except OSError as error:
            raise InvalidRequest(
                f"cannot read {path}: {error.strerror}", hint="specify another directory with --data"
            ) from error
        except (ValueError, LookupError, TypeError) as error:
            found = cls._found_again(directory)
            if found is None:
                raise InvalidRequest(
                    f"{path} is damaged, and there is no readable node.toml to recover it from",
                    hint=f"delete {directory} and start again",
                ) from error
            return found

    @classmethod
    def _from_document(cls, directory: Path, document: dict[str, Any]) -> DevCluster:
        identities = {
            node["id"]: ProcessIdentity(node["pid"], node["start_ticks"])
            for node in document["nodes"]
            if node["pid"] is not None
        }
        machines = document.get("machines", 0)
        plans = [
            NodePlan(
                node_id=node["id"],
                host=document["host"],
                ports=NodePorts(*node["ports"]),
                directory=directory / f"node-{node['id']}",
                is_controller=node["id"] < CONTROLLERS_MAX and not (node.get("standby") or node.get("gateway")),
                is_gateway=node.get("gateway", False),
                is_standby=node.get("standby", False),
                machine=node.get("machine", machine_name(node["id"] % machines) if machines else ""),
                rack=node.get("rack", ""),
            )
            for node in document["nodes"]
        ]
        processes = NodeProcesses(plans, identities=identities)
        processes.optional_ports = {
            (node["id"], protocol): node.get(f"{protocol}_port", 0)
            for node in document["nodes"]
            for protocol in OPTIONAL_PROTOCOLS
        }
        processes.uses_tls = {node["id"]: node.get("tls", False) for node in document["nodes"]}
        return cls(
            directory,
            cluster_id=document["cluster_id"],
            processes=processes,
            overrides=document.get("overrides", ()),
            applications={name: ProcessIdentity(**one) for name, one in dict(document.get("applications", {})).items()},
        )

    @classmethod
    def _found_again(cls, directory: Path) -> DevCluster | None:
        """Rebuild the cluster from the node directories and running processes. One readable node.toml is enough."""
        node_ids = [int(path.name[5:]) for path in directory.glob("node-*") if path.name[5:].isdigit()]
        for node_id in sorted(node_ids):
            try:
                node = tomllib.loads((directory / f"node-{node_id}" / "node.toml").read_text(encoding="utf-8"))
                first_port = node["listeners"]["grpc_port"] - PORT_STEP * node_id
                cluster_id, host = node["cluster"]["id"], node["listeners"]["host"]
            except OSError, ValueError, KeyError, TypeError:
                continue
            ports = dev_ports(first_port, max(node_ids) + 1)
            plans = plan_nodes(directory, ports, host=host, machines=_machines_of(directory, node_ids))
            plans = [_as_configured(plan) for plan in plans if plan.node_id in node_ids or plan.is_controller]
            running = {plan.node_id: identity for plan in plans if (identity := find_node(plan)) is not None}
            cluster = cls(directory, cluster_id=cluster_id, processes=NodeProcesses(plans, identities=running))
            for application in cluster.applications.values():
                application.identity = find_application(application.plan)
            return cluster
        return None

    def save(self) -> None:
        """Write the state file, whole or not at all."""
        nodes = []
        for plan in self.plans:
            identity = self.processes.identities.get(plan.node_id)
            nodes.append(
                {
                    "id": plan.node_id,
                    "ports": list(plan.ports),
                    "amqp_port": self.processes.optional_ports.get((plan.node_id, "amqp"), 0),
                    "mqtt_port": self.processes.optional_ports.get((plan.node_id, "mqtt"), 0),
                    "sqs_port": self.processes.optional_ports.get((plan.node_id, "sqs"), 0),
                    "tls": self.processes.uses_tls.get(plan.node_id, False),
                    "machine": plan.machine,
                    "rack": plan.rack,
                    "standby": plan.is_standby,
                    "gateway": plan.is_gateway,
                    "pid": identity.pid if identity else None,
                    "start_ticks": identity.start_ticks if identity else None,
                }
            )
        document = {
            "version": STATE_VERSION,
            "cluster_id": self.cluster_id,
            "host": self.plans[0].host,
            "machines": self.machines,
            "overrides": self.overrides,
            "nodes": nodes,
            "applications": {name: asdict(one.identity) for name, one in self.applications.items() if one.identity},
        }
        self.directory.mkdir(parents=True, exist_ok=True)
        write_whole(self.directory / STATE_FILE, json.dumps(document, indent=2) + "\n")


def _as_configured(plan: NodePlan) -> NodePlan:
    """Complete a plan with what only the node's own file says, if that can be read."""
    try:
        found = tomllib.loads(plan.config_path.read_text(encoding="utf-8"))
        rack, is_standby = found["node"].get("rack", ""), found["quorum"].get("standby", False)
    except OSError, ValueError, KeyError, TypeError:
        return plan
    return replace(plan, rack=rack, is_standby=is_standby, is_controller=plan.is_controller and not is_standby)


def _machines_of(directory: Path, node_ids: Iterable[int]) -> int:
    """On how many machines the nodes pretend to run, as far as their files can be read."""
    names = set()
    for node_id in node_ids:
        with suppress(OSError, ValueError, KeyError, TypeError):
            node = tomllib.loads((directory / f"node-{node_id}" / "node.toml").read_text(encoding="utf-8"))
            names.add(node["node"]["machine"])
    return len(names)


def running_with(address: str) -> list[str]:
    """Return the addresses of the live brokers in the dev cluster that has `address`, with paused ones last.

    The list is empty if the dev cluster has no such address or is not running.
    """
    try:
        cluster = DevCluster.load(chosen_directory())
    except LogClusterError, OSError:
        return []
    states = {plan.grpc_endpoint: cluster.processes.state(plan.node_id) for plan in cluster.plans}
    if address not in states:
        return []
    return [
        found
        for wanted in (ProcessState.RUNNING, ProcessState.PAUSED)
        for found, state in states.items()
        if state is wanted
    ]


def registry_url_with(addresses: Set[str]) -> str | None:
    """Return the schema registry's URL of the dev cluster, if the cluster runs and has all of these addresses."""
    try:
        cluster = DevCluster.load(chosen_directory())
    except LogClusterError, OSError:
        return None
    own = {plan.grpc_endpoint for plan in cluster.plans} | {f"localhost:{plan.ports.grpc}" for plan in cluster.plans}
    is_running = any(cluster.processes.state(plan.node_id) is not ProcessState.STOPPED for plan in cluster.plans)
    return cluster.applications["registry"].plan.url if is_running and addresses <= own else None


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Hold the directory's lock.

    Raises:
        InvalidRequest: another command holds it, or the directory cannot be written.
    """
    try:
        directory.mkdir(parents=True, exist_ok=True)
        lock_file = (directory / "dev.lock").open("w")
    except OSError as error:
        raise InvalidRequest(
            f"cannot write to {directory}: {error.strerror}", hint="choose another directory with --data"
        ) from error
    with lock_file:
        try:
            fcntl.flock(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise InvalidRequest(
                f"another `logcluster dev` command is changing {directory}", hint="wait for it to complete"
            ) from None
        yield
