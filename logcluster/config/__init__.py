"""The configuration of a node: `node.toml`, environment and `--set` overrides, parsed once into frozen sections.

Unknown keys and impossible values fail at start, naming key, value and limit. A component is given its own
section, never the whole. Each key's unit is in its name, its range in the type, its reason beside it. Later wins:
file, then environment (`LOGCLUSTER_SECTION_KEY`), then `--set`.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import inspect

from logcluster.config.file import read_toml
from logcluster.config.sections import (
    PORT_KEYS,
    PORT_MAX,
    BrokerSection,
    ClusterSection,
    DataSection,
    GroupsSection,
    KafkaSection,
    ListenersSection,
    LogSection,
    MetricsSection,
    NodeSection,
    QueuesSection,
    QuorumSection,
    SchedulesSection,
    SecuritySection,
    TlsSection,
    TransactionsSection,
)
from logcluster.config.values import Tree, take_values
from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.model.errors import InvalidConfig
from logcluster.model.ids import Endpoint


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Everything a node is told."""

    cluster: ClusterSection
    node: NodeSection
    quorum: QuorumSection
    data: DataSection
    listeners: ListenersSection = ListenersSection()
    tls: TlsSection = TlsSection()
    security: SecuritySection = SecuritySection()
    broker: BrokerSection = BrokerSection()
    groups: GroupsSection = GroupsSection()
    transactions: TransactionsSection = TransactionsSection()
    queues: QueuesSection = QueuesSection()
    schedules: SchedulesSection = SchedulesSection()
    kafka: KafkaSection = KafkaSection()
    log: LogSection = LogSection()
    metrics: MetricsSection = MetricsSection()

    def voter_endpoints(self) -> dict[int, Endpoint]:
        """Lane endpoint of every voter by node id, in the order of the file.

        Raises:
            InvalidConfig: an entry is not `ID@HOST:PORT`, or an id stands twice.
        """
        endpoints: dict[int, Endpoint] = {}
        for text in self.quorum.voters:
            node_id, endpoint = _voter(text)
            if node_id in endpoints:
                raise InvalidConfig(f"quorum.voters: node {node_id} stands twice")
            endpoints[node_id] = endpoint
        return endpoints

    def of_process(self, number: int) -> NodeConfig:
        """What one of `node.processes` is told: the first is the node itself, the others are brokers beside it."""
        node = msgspec.structs.replace(self.node, process=number)
        if number == 0:
            return msgspec.structs.replace(self, node=node)
        node_id = node.id + PROCESS_ID_STEP * number
        ports = {key: getattr(self.listeners, key) for key in PORT_KEYS}
        moved = {key: port + PROCESS_PORT_STEP * number for key, port in ports.items() if port}
        return msgspec.structs.replace(
            self,
            node=msgspec.structs.replace(node, id=node_id, roles=("broker",)),
            listeners=msgspec.structs.replace(self.listeners, **moved),
            data=msgspec.structs.replace(self.data, dir=os.path.join(self.data.dir, f"broker-{node_id}")),
        )

    @property
    def each_process(self) -> tuple[NodeConfig, ...]:
        """What each of `node.processes` is told; itself alone when it is about one of them, or there is only one."""
        if self.node.process is not None or self.node.processes == 1:
            return (self,)
        return tuple(self.of_process(number) for number in range(self.node.processes))

    @property
    def demands_proof_of_nodes(self) -> bool:
        """Only those callers may act as nodes that prove to be some."""
        has_proof = bool(self.security.secret_file or self.tls.node_subjects)
        return has_proof and not self.security.accept_unproven_nodes

    @property
    def is_broker(self) -> bool:
        return "broker" in self.node.roles

    @property
    def is_controller(self) -> bool:
        return "controller" in self.node.roles


PROCESS_ID_STEP: Final = 1_000
"""Process 2 of node 7 is broker 2007: the ids say who shares a machine, and stay when there are more processes."""
PROCESS_PORT_STEP: Final = 10

ENVIRONMENT_PREFIX: Final = "LOGCLUSTER_"
HOSTNAME: Final = "hostname"
"""As `node.id`: the number at the end of the host's name, which in a StatefulSet is the pod's ordinal."""
BY_VOTERS: Final = "auto"
"""As `node.roles`: a broker, and a controller too when `quorum.voters` names this node."""

_STAND_INS: Final[Tree] = {
    "cluster": {"id": "?"},
    "node": {"id": 0},
    "quorum": {"voters": ["0@127.0.0.1:7071"]},
    "data": {"dir": "."},
}
"""For required settings that are missing or wrong, so that the others can be looked at."""

_SERVICE_LINK = re.compile(r"_(SERVICE_(HOST|PORT\w*)|PORT(_\d+_\w+)?)$")
"""What Kubernetes adds to the environment for every Service; no setting's name ends so but the listeners' ports."""


@dataclass(frozen=True, slots=True)
class Examined:
    """A configuration with everything that is wrong with it.

    Attributes:
        config: None when the file cannot be read at all; where a value is wrong, something else stands for it.
        wrong: the keys of such values, `section.key`.
    """

    config: NodeConfig | None
    mistakes: tuple[InvalidConfig, ...]
    wrong: frozenset[str] = frozenset()


def load(
    path: Path | None, overrides: Iterable[str] = (), *, environment: Mapping[str, str] | None = None
) -> NodeConfig:
    """Read a `node.toml` and apply the environment and `section.key=value` overrides on top.

    Args:
        path: the file; None starts from nothing.
        environment: where `LOGCLUSTER_SECTION_KEY` variables are looked for; None: nowhere.
        overrides: each `section.key=value`, where the value is TOML (`7`, `true`, `["a"]`) or plain text.

    Raises:
        InvalidConfig: the file cannot be read or parsed, a key is unknown, a value is not allowed, or keys
            contradict each other; the message names key and limit.
    """
    examined = examine(path, overrides, environment=environment)
    if examined.config is not None and not examined.mistakes:
        return examined.config
    first, *others = examined.mistakes
    if not others:
        raise first
    raise InvalidConfig(
        f"{first.message} (and {len(others)} more)", hint=f"{first.hint}; `logcluster serve --check` names all mistakes"
    ) from first


def examine(
    path: Path | None, overrides: Iterable[str] = (), *, environment: Mapping[str, str] | None = None
) -> Examined:
    """As `load`, but go on after a mistake, and name all of them."""
    try:
        tree = {} if path is None else read_toml(path)
    except InvalidConfig as error:
        return Examined(None, (error,))
    mistakes: list[InvalidConfig] = []
    variables = environment or {}
    for name in sorted(variables):
        with _noting(mistakes):
            _apply_variable(tree, name, variables[name])
    for override in overrides:
        with _noting(mistakes):
            _apply(tree, override)
    wrong: set[str] = set()
    try:
        _resolve(tree, variables)
    except InvalidConfig as error:  # about the node's id
        mistakes.append(error)
        wrong.add("node.id")
        tree["node"]["id"] = _STAND_INS["node"]["id"]
        _resolve(tree, variables)
    values, problems = take_values(tree, NodeConfig)
    mistakes += problems.values()
    wrong |= problems.keys()
    for section, stand_ins in _STAND_INS.items():
        values[section] = stand_ins | values[section]
    config = msgspec.convert(values, NodeConfig)
    mistakes += [error for keys, error in _contradictions(config) if wrong.isdisjoint(keys)]
    if config.node.process is not None:
        config = config.of_process(config.node.process)
    return Examined(config, tuple(mistakes), frozenset(wrong))


@contextmanager
def _noting(mistakes: list[InvalidConfig]) -> Iterator[None]:
    try:
        yield
    except InvalidConfig as error:
        mistakes.append(error)


def environment_variables() -> dict[str, str]:
    """The environment variable of every setting, by `section.key`."""
    return {
        f"{section}.{key}": f"{ENVIRONMENT_PREFIX}{section}_{key}".upper()
        for section, keys in _settings().items()
        for key in keys
    }


@cache
def _settings() -> dict[str, dict[str, inspect.Type]]:
    root = inspect.type_info(NodeConfig)
    assert isinstance(root, inspect.StructType)
    return {
        section.name: {key.name: key.type for key in section.type.fields}
        for section in root.fields
        if isinstance(section.type, inspect.StructType)
    }


def _apply_variable(tree: dict[str, Any], name: str, text: str) -> None:
    """Take one environment variable, if it is about a setting; an empty one counts as absent."""
    settings = _settings()
    section, _, key = name.removeprefix(ENVIRONMENT_PREFIX).lower().partition("_")
    if not name.startswith(ENVIRONMENT_PREFIX) or section not in settings or not key or not text:
        return
    _check_text(f"the environment variable {name}", text)
    if key not in settings[section]:
        if _SERVICE_LINK.search(name):
            return
        raise InvalidConfig(
            f"the environment variable {name} is about no setting: there is no {section}.{key}",
            hint="see docs/reference/settings.md for the names, or unset it",
        )
    kind = settings[section][key]
    value: Any = text
    if isinstance(kind, inspect.VarTupleType) and not text.startswith("["):
        value = [part.strip() for part in text.split(",")] if text != BY_VOTERS else text
    elif not isinstance(kind, inspect.StrType | inspect.LiteralType):
        value = _toml_value(text)
    _part(tree, section, name)[key] = value


def _resolve(tree: dict[str, Any], environment: Mapping[str, str]) -> None:
    """Replace what stands for something else: `node.id = "hostname"` and `node.roles = "auto"`."""
    node, quorum = tree.get("node"), tree.get("quorum")
    if not isinstance(node, dict):
        return
    if node.get("id") == HOSTNAME:
        host = environment.get("HOSTNAME") or os.uname().nodename
        ordinal = re.search(r"-(\d+)$", host.partition(".")[0])
        if ordinal is None:
            raise InvalidConfig(
                f'node.id = "hostname", but {host!r} does not end with a hyphen and a number',
                hint="StatefulSets name their pods so; elsewhere set node.id to a number",
            )
        node["id"] = int(ordinal.group(1))
    if node.get("roles") == BY_VOTERS:
        voters = quorum.get("voters", ()) if isinstance(quorum, dict) else ()
        is_voter = any(str(voter).partition("@")[0] == str(node.get("id")) for voter in voters)
        node["roles"] = ["controller", "broker"] if is_voter else ["broker"]


def _toml_value(text: str) -> Any:
    try:
        return tomllib.loads(f"value = {text}")["value"]
    except tomllib.TOMLDecodeError:
        return text.strip()


def _part(tree: dict[str, Any], section: str, source: str) -> dict[str, Any]:
    part = tree.setdefault(section, {})
    if not isinstance(part, dict):
        raise InvalidConfig(f"{source}: {section} is not a section")
    return part


def _check_text(source: str, text: str) -> None:
    """Refuse what a shell has passed on from an old code page."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidConfig(
            f"{source} is not UTF-8: {text!a}", hint="set the locale to UTF-8, and type it again"
        ) from None


def _apply(tree: dict[str, Any], override: str) -> None:
    _check_text("--set", override)
    key, separator, text = override.partition("=")
    section, dot, name = key.strip().partition(".")
    if not separator or not dot or not name:
        raise InvalidConfig(
            f"--set {override!r} is not section.key=value", hint="for example --set listeners.grpc_port=7070"
        )
    _part(tree, section, f"--set {override!r}")[name] = _toml_value(text)


def _voter(text: str) -> tuple[int, Endpoint]:
    """Raises:
    InvalidConfig: not `ID@HOST:PORT`.
    """
    id_text, separator, address = text.partition("@")
    if not separator or not id_text.isdigit():
        raise InvalidConfig(f"quorum.voters: {text!r} is not ID@HOST:PORT")
    try:
        return int(id_text), Endpoint.parse(address)
    except ValueError as error:
        raise InvalidConfig(f"quorum.voters: {error}") from error


Contradiction = tuple[set[str], InvalidConfig]
"""The keys that do not go together, and why."""


def _contradictions(config: NodeConfig) -> Iterator[Contradiction]:
    """What is wrong although each value is allowed by itself."""
    yield from _tls_contradictions(config.tls)
    yield from _security_contradictions(config)
    yield from _quorum_contradictions(config)
    listeners = config.listeners
    ports = {f"listeners.{key}": getattr(listeners, key) for key in PORT_KEYS}
    used = [port for port in ports.values() if port]
    if len(set(used)) != len(used):
        yield {*ports}, InvalidConfig(f"listeners: the ports must differ, got {tuple(used)}")
    elif config.node.processes > 1 or config.node.process:
        yield from _process_contradictions(config, used)
    groups = config.groups
    if not groups.session_timeout_min_ms <= groups.session_timeout_ms <= groups.session_timeout_max_ms:
        yield (
            {"groups.session_timeout_min_ms", "groups.session_timeout_ms", "groups.session_timeout_max_ms"},
            InvalidConfig(
                f"groups.session_timeout_ms={groups.session_timeout_ms} must be from "
                f"groups.session_timeout_min_ms={groups.session_timeout_min_ms} to "
                f"groups.session_timeout_max_ms={groups.session_timeout_max_ms}"
            ),
        )
    transactions = config.transactions
    if transactions.timeout_default_ms > transactions.timeout_max_ms:
        yield (
            {"transactions.timeout_default_ms", "transactions.timeout_max_ms"},
            InvalidConfig(
                f"transactions.timeout_default_ms={transactions.timeout_default_ms} must be at most "
                f"transactions.timeout_max_ms={transactions.timeout_max_ms}"
            ),
        )
    for section, timeout in (("broker", "session_timeout_ms"), ("groups", "session_timeout_ms"),
                             ("quorum", "election_timeout_ms")):  # fmt: skip
        part = getattr(config, section)
        timeout_ms, heartbeat_ms = getattr(part, timeout), part.heartbeat_interval_ms
        if timeout_ms < 2 * heartbeat_ms:
            yield (
                {f"{section}.{timeout}", f"{section}.heartbeat_interval_ms"},
                InvalidConfig(
                    f"{section}.{timeout}={timeout_ms} must be at least twice "
                    f"{section}.heartbeat_interval_ms={heartbeat_ms}"
                ),
            )


def _process_contradictions(config: NodeConfig, ports: list[int]) -> Iterator[Contradiction]:
    node, count = config.node, config.node.processes
    if node.process is not None and node.process >= count:
        yield (
            {"node.process", "node.processes"},
            InvalidConfig(f"node.process={node.process} must be below node.processes={count}: they count from 0"),
        )
    if not config.is_broker:
        yield (
            {"node.processes", "node.roles"},
            InvalidConfig(f"node.processes={count} is for brokers, and node.roles names no broker"),
        )
    if node.id >= PROCESS_ID_STEP:
        yield (
            {"node.processes", "node.id"},
            InvalidConfig(
                f"node.id={node.id} must be below {PROCESS_ID_STEP} with node.processes={count}",
                hint=f"further processes are brokers {PROCESS_ID_STEP} + node.id, {2 * PROCESS_ID_STEP} + node.id, ...",
            ),
        )
    all_ports = [port + PROCESS_PORT_STEP * number for number in range(count) for port in ports]
    keys = {"node.processes", *(f"listeners.{key}" for key in PORT_KEYS)}
    twice = sorted({port for port in all_ports if all_ports.count(port) > 1})
    if twice:
        yield (
            keys,
            InvalidConfig(
                f"with node.processes={count}, two of them would listen on port {twice[0]}",
                hint=f"each takes the ports of the one before it + {PROCESS_PORT_STEP}: choose others in [listeners]",
            ),
        )
    if max(all_ports) > PORT_MAX:
        yield keys, InvalidConfig(f"with node.processes={count}, the last one's port would be {max(all_ports)}")


def _tls_contradictions(tls: TlsSection) -> Iterator[Contradiction]:
    files = {"tls.cert_file": tls.cert_file, "tls.key_file": tls.key_file, "tls.ca_file": tls.ca_file}
    missing = [key for key, path in files.items() if not path]
    if len(missing) not in {0, len(files)}:
        given = next(key for key, path in files.items() if path)
        yield (
            set(files),
            InvalidConfig(
                f"{given} is set, and {' and '.join(missing)} {'is' if len(missing) == 1 else 'are'} not",
                hint="TLS needs cert_file, key_file and ca_file; leave all three empty for plain text",
            ),
        )
    if tls.client_auth != "none" and not tls.is_on:
        yield (
            {"tls.client_auth", "tls.cert_file"},
            InvalidConfig(
                f'tls.client_auth = "{tls.client_auth}", but tls.cert_file, tls.key_file and tls.ca_file are empty',
                hint="set them: without TLS nobody can be asked for a certificate",
            ),
        )
    if tls.accept_plain and not tls.is_on:
        yield (
            {"tls.accept_plain", "tls.cert_file"},
            InvalidConfig(
                "tls.accept_plain is set, and tls.cert_file, tls.key_file and tls.ca_file are empty",
                hint="set them, or leave it out: without TLS nothing but plain text is served",
            ),
        )
    if tls.http and not tls.is_on:
        yield (
            {"tls.http", "tls.cert_file"},
            InvalidConfig(
                "tls.http is set, and tls.cert_file, tls.key_file and tls.ca_file are empty",
                hint="set them, or leave it out: without them the HTTP port speaks plain text",
            ),
        )
    if tls.node_subjects and tls.client_auth != "required":
        yield (
            {"tls.node_subjects", "tls.client_auth"},
            InvalidConfig(
                f'tls.node_subjects is set, and tls.client_auth = "{tls.client_auth}" asks nobody for a certificate',
                hint='set tls.client_auth = "required", or leave tls.node_subjects empty',
            ),
        )


def _security_contradictions(config: NodeConfig) -> Iterator[Contradiction]:
    security = config.security
    try:
        PrincipalRules(security.principal_rules)
    except InvalidConfig as error:
        yield {"security.principal_rules"}, error
    if security.accept_unproven_nodes and not (security.secret_file or config.tls.node_subjects):
        yield (
            {"security.accept_unproven_nodes", "security.secret_file", "tls.node_subjects"},
            InvalidConfig(
                "security.accept_unproven_nodes is set, and nothing says how nodes prove what they are",
                hint="set security.secret_file with it, or leave it out",
            ),
        )
    if security.require_authentication and not config.demands_proof_of_nodes:
        yield (
            {"security.require_authentication", "security.secret_file", "security.accept_unproven_nodes"},
            InvalidConfig(
                "security.require_authentication is set, and nodes do not have to authenticate",
                hint="set security.secret_file or tls.node_subjects, without security.accept_unproven_nodes",
            ),
        )
    if security.oidc_issuer and not security.oidc_audience:
        yield (
            {"security.oidc_issuer", "security.oidc_audience"},
            InvalidConfig(
                "security.oidc_issuer is set, and security.oidc_audience is not",
                hint="set it: tokens that the issuer gives for other programs would open this cluster, too",
            ),
        )
    for key in ("oidc_audience", "oidc_jwks", "oidc_roles_claim"):
        if getattr(security, key) and not security.oidc_issuer:
            yield (
                {f"security.{key}", "security.oidc_issuer"},
                InvalidConfig(
                    f"security.{key} is set, and security.oidc_issuer is not",
                    hint="set it, too: without an issuer no tokens are taken",
                ),
            )


def _quorum_contradictions(config: NodeConfig) -> Iterator[Contradiction]:
    voters: set[int] = set()
    are_all_known = True
    for text in config.quorum.voters:
        try:
            node_id, _ = _voter(text)
        except InvalidConfig as error:
            are_all_known = False
            yield {"quorum.voters"}, error
            continue
        if node_id in voters:
            yield {"quorum.voters"}, InvalidConfig(f"quorum.voters: node {node_id} stands twice")
        voters.add(node_id)
    if not config.node.roles:
        yield {"node.roles"}, InvalidConfig("node.roles must name controller, broker or both")
    if config.is_controller and are_all_known and config.node.id not in voters:
        yield (
            {"quorum.voters", "node.id", "node.roles"},
            InvalidConfig(
                f"node {config.node.id} has the controller role but is not in quorum.voters",
                hint="add it there on every node, or take the role away",
            ),
        )
