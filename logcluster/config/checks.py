"""Checks for settings that are valid individually but conflict with each other."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from logcluster.config.node import NodeConfig
from logcluster.config.sections import (
    PORT_MAX,
    PROCESS_ID_STEP,
    PROCESS_PORT_STEP,
    MqttSection,
    TieringSection,
    TlsSection,
    is_loopback,
)
from logcluster.config.values import SETTINGS_HINT, parse_voter
from logcluster.core.mqtt.topics import TopicMap
from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.model.errors import InvalidConfig
from logcluster.model.tiering.location import URL_HINT, is_valid_endpoint, parse_bucket_url, parse_folder_url

Conflict = tuple[set[str], InvalidConfig]
"""The keys that conflict, and the error."""

_HOST_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}")


def find_conflicts(config: NodeConfig) -> Iterator[Conflict]:
    """Yield every conflict in a configuration."""
    for keys, error in _conflicts(config):
        yield keys, error if error.hint else InvalidConfig(error.message, hint=SETTINGS_HINT, **error.facts)


def _conflicts(config: NodeConfig) -> Iterator[Conflict]:
    yield from _tls_conflicts(config.tls)
    yield from _security_conflicts(config)
    yield from _quorum_conflicts(config)
    yield from _external_host_conflicts(config)
    yield from _mqtt_conflicts(config.mqtt)
    yield from _tiering_conflicts(config.tiering)
    advertised = {f"external.advertised_{key}": port for key, port in config.advertised_ports.items()}
    shared = [*_shared_ports(config.bound_ports)] or [*_shared_ports(advertised)]
    yield from shared
    if not shared and (config.node.processes > 1 or config.node.process):
        yield from _process_conflicts(config)
        yield from _process_port_conflicts(config.node.processes, config.bound_ports, "listen on")
        yield from _process_port_conflicts(config.node.processes, advertised, "advertise")
    groups = config.groups
    if not groups.session_timeout_min_ms <= groups.session_timeout_ms <= groups.session_timeout_max_ms:
        yield (
            {"groups.session_timeout_min_ms", "groups.session_timeout_ms", "groups.session_timeout_max_ms"},
            InvalidConfig(
                f"groups.session_timeout_ms={groups.session_timeout_ms} must be between "
                f"groups.session_timeout_min_ms={groups.session_timeout_min_ms} and "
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


def _mqtt_conflicts(mqtt: MqttSection) -> Iterator[Conflict]:
    # Each setting is parsed alone, so that a node ignores only the dynamic value that is wrong.
    for key, default, rules, example in (
        ("mqtt.default_topic", mqtt.default_topic, "", "a topic name, such as mqtt"),
        ("mqtt.topics", MqttSection().default_topic, mqtt.topics, "rules such as sensors/#=telemetry,alarms/+=alarms"),
    ):
        try:
            TopicMap.parse(default, rules)
        except ValueError as error:
            yield {key}, InvalidConfig(f"{key}: {error}", hint=f"give {example}")


def _tiering_conflicts(tiering: TieringSection) -> Iterator[Conflict]:
    # The values are not repeated, because they may contain credentials.
    is_bucket = parse_bucket_url(tiering.url) is not None
    if tiering.url and not is_bucket and parse_folder_url(tiering.url) is None:
        yield {"tiering.url"}, InvalidConfig("tiering.url is not the URL of a folder or bucket", hint=URL_HINT)
    elif tiering.endpoint and not is_bucket:
        message = "tiering.endpoint is set, but tiering.url does not name a bucket"
        hint = "set tiering.url to s3://BUCKET/PREFIX, or remove tiering.endpoint"
        yield {"tiering.endpoint", "tiering.url"}, InvalidConfig(message, hint=hint)
    if tiering.endpoint and not is_valid_endpoint(tiering.endpoint):
        message = "tiering.endpoint must be an http:// or https:// URL without credentials"
        yield {"tiering.endpoint"}, InvalidConfig(message, hint="for example, https://s3.example.com:9000")


def _external_host_conflicts(config: NodeConfig) -> Iterator[Conflict]:
    host = config.external.host
    if not config.advertised_ports:
        return
    try:
        is_wildcard = ip_address(host).is_unspecified
    except ValueError:
        if not _HOST_NAME.fullmatch(host):
            hint = (
                "give only the host, without a scheme, port or brackets; the ports are external.advertised_grpc_port, "
                "external.advertised_lane_port and external.advertised_kafka_port"
            )
            yield {"external.host"}, InvalidConfig(f"external.host={host!r} is not a host name or address", hint=hint)
        return
    if is_wildcard:
        hint = "give the name or address that outside clients connect to; the ports are bound on listeners.host"
        yield {"external.host"}, InvalidConfig(f"clients cannot connect to external.host={host!r}", hint=hint)


def _shared_ports(ports: dict[str, int]) -> Iterator[Conflict]:
    used = list(ports.values())
    for shared in sorted({port for port in used if used.count(port) > 1}):
        keys = [key for key, port in ports.items() if port == shared]
        message = f"{' and '.join(keys)} are {'both' if len(keys) == 2 else 'all'} {shared}"
        yield {*keys}, InvalidConfig(message, hint="give each listener its own port")


def _process_conflicts(config: NodeConfig) -> Iterator[Conflict]:
    node, count = config.node, config.node.processes
    if node.process is not None and node.process >= count:
        yield (
            {"node.process", "node.processes"},
            InvalidConfig(
                f"node.process={node.process} must be less than node.processes={count}; processes are numbered from 0"
            ),
        )
    if not config.is_broker:
        yield (
            {"node.processes", "node.roles"},
            InvalidConfig(f"node.processes={count} requires the broker role in node.roles"),
        )
    if node.id >= PROCESS_ID_STEP:
        yield (
            {"node.processes", "node.id"},
            InvalidConfig(
                f"node.id={node.id} must be less than {PROCESS_ID_STEP} with node.processes={count}",
                hint=(
                    f"the additional processes use the broker IDs {PROCESS_ID_STEP} + node.id, "
                    f"{2 * PROCESS_ID_STEP} + node.id, and so on"
                ),
            ),
        )


def _process_port_conflicts(count: int, ports: dict[str, int], verb: str) -> Iterator[Conflict]:
    all_ports = [port + PROCESS_PORT_STEP * number for number in range(count) for port in ports.values()]
    keys = {"node.processes", *ports}
    sections = " or ".join(dict.fromkeys(f"[{key.partition('.')[0]}]" for key in ports))
    twice = sorted({port for port in all_ports if all_ports.count(port) > 1})
    if twice:
        yield (
            keys,
            InvalidConfig(
                f"with node.processes={count}, two processes would {verb} port {twice[0]}",
                hint=(
                    f"each process adds {PROCESS_PORT_STEP} to the ports of the previous one; choose other "
                    f"ports in {sections}"
                ),
            ),
        )
    if max(all_ports, default=0) > PORT_MAX:
        yield (
            keys,
            InvalidConfig(
                f"with node.processes={count}, the last process would use port {max(all_ports)}, but the maximum "
                f"is {PORT_MAX}"
            ),
        )


def _tls_conflicts(tls: TlsSection) -> Iterator[Conflict]:
    files = {"tls.cert_file": tls.cert_file, "tls.key_file": tls.key_file, "tls.ca_file": tls.ca_file}
    missing = [key for key, path in files.items() if not path]
    if len(missing) not in {0, len(files)}:
        given = next(key for key, path in files.items() if path)
        yield (
            set(files),
            InvalidConfig(
                f"{given} is set, but {' and '.join(missing)} {'is' if len(missing) == 1 else 'are'} not",
                hint="TLS requires cert_file, key_file and ca_file; leave all three empty for plaintext",
            ),
        )
    if tls.client_auth != "none" and not tls.is_on:
        yield (
            {"tls.client_auth", "tls.cert_file"},
            InvalidConfig(
                f'tls.client_auth = "{tls.client_auth}" requires TLS, but tls.cert_file, tls.key_file and '
                "tls.ca_file are empty",
                hint="set the three files, or remove tls.client_auth",
            ),
        )
    if tls.accept_plain and not tls.is_on:
        yield (
            {"tls.accept_plain", "tls.cert_file"},
            InvalidConfig(
                "tls.accept_plain requires TLS, but tls.cert_file, tls.key_file and tls.ca_file are empty",
                hint=("set the three files, or remove tls.accept_plain; a node without TLS always accepts plaintext"),
            ),
        )
    if tls.http and not tls.is_on:
        yield (
            {"tls.http", "tls.cert_file"},
            InvalidConfig(
                "tls.http requires TLS, but tls.cert_file, tls.key_file and tls.ca_file are empty",
                hint="set the three files, or remove tls.http to serve plain HTTP",
            ),
        )
    if tls.node_subjects and tls.client_auth != "required":
        yield (
            {"tls.node_subjects", "tls.client_auth"},
            InvalidConfig(
                f'tls.node_subjects requires client certificates, but tls.client_auth = "{tls.client_auth}"',
                hint='set tls.client_auth = "required", or leave tls.node_subjects empty',
            ),
        )


def _security_conflicts(config: NodeConfig) -> Iterator[Conflict]:
    security = config.security
    try:
        PrincipalRules(security.principal_rules)
    except InvalidConfig as error:
        yield {"security.principal_rules"}, error
    if security.accept_unproven_nodes and not (security.secret_file or config.tls.node_subjects):
        yield (
            {"security.accept_unproven_nodes", "security.secret_file", "tls.node_subjects"},
            InvalidConfig(
                "security.accept_unproven_nodes is set, but node authentication is not configured",
                hint="set security.secret_file, or remove security.accept_unproven_nodes",
            ),
        )
    yield from _anonymous_access_conflicts(config)
    if security.oidc_issuer and not security.oidc_audience:
        yield (
            {"security.oidc_issuer", "security.oidc_audience"},
            InvalidConfig(
                "security.oidc_issuer is set, but security.oidc_audience is not",
                hint="set security.oidc_audience, so that tokens issued for other applications are rejected",
            ),
        )
    for key in ("oidc_audience", "oidc_jwks", "oidc_roles_claim"):
        if getattr(security, key) and not security.oidc_issuer:
            yield (
                {f"security.{key}", "security.oidc_issuer"},
                InvalidConfig(
                    f"security.{key} is set, but security.oidc_issuer is not",
                    hint="set security.oidc_issuer to accept tokens",
                ),
            )


def _anonymous_access_conflicts(config: NodeConfig) -> Iterator[Conflict]:
    security, listeners = config.security, config.listeners
    if security.open and security.require_authentication:
        message = "security.open cannot be combined with security.require_authentication"
        yield {"security.open", "security.require_authentication"}, InvalidConfig(message, hint="remove one of them")
        return
    if not config.requires_authentication:
        return
    keys = {"security.open", "security.require_authentication", "security.secret_file", "tls.node_subjects"}
    if security.require_authentication:
        subject, way_out = "security.require_authentication", ""
    else:
        key = "advertised_host" if is_loopback(listeners.host) else "host"
        subject = f"a node beyond loopback (listeners.{key}={getattr(listeners, key)!r}) without security.open"
        way_out = "; or set security.open = true to serve anonymous clients, as releases before 0.15.0 did"
    if not (security.secret_file or config.tls.node_subjects):
        problem = "requires security.secret_file or tls.node_subjects"
        hint = "set one of them, so that nodes can authenticate to each other"
    elif security.accept_unproven_nodes:
        problem = "cannot be combined with security.accept_unproven_nodes"
        hint = "remove security.accept_unproven_nodes when all nodes authenticate"
    elif config.external.allow_anonymous and not security.require_authentication:
        problem = "rejects anonymous clients, but external.allow_anonymous is set"
        hint = "remove external.allow_anonymous"
    else:
        return
    yield keys, InvalidConfig(f"{subject} {problem}", hint=hint + way_out)


def _quorum_conflicts(config: NodeConfig) -> Iterator[Conflict]:
    voters: set[int] = set()
    are_all_known = True
    for text in config.quorum.voters:
        try:
            node_id, _ = parse_voter(text)
        except InvalidConfig as error:
            are_all_known = False
            yield {"quorum.voters"}, error
            continue
        if node_id in voters:
            yield {"quorum.voters"}, InvalidConfig(f"quorum.voters: node {node_id} is listed twice")
        voters.add(node_id)
    if not config.node.roles:
        yield {"node.roles"}, InvalidConfig("node.roles must contain controller, broker or both")
    if config.node.gateway and config.is_controller:
        yield (
            {"node.gateway", "node.roles"},
            InvalidConfig(
                "a gateway cannot have the controller role",
                hint='set node.roles = ["broker"], and do not list the node in quorum.voters',
            ),
        )
    elif config.quorum.standby:
        if not (config.is_controller and config.is_broker):
            yield (
                {"quorum.standby", "node.roles"},
                InvalidConfig(
                    "quorum.standby requires both the controller role and the broker role",
                    hint='set node.roles = "auto", or remove quorum.standby',
                ),
            )
    elif config.is_controller and are_all_known and config.node.id not in voters:
        yield (
            {"quorum.voters", "node.id", "node.roles"},
            InvalidConfig(
                f"node {config.node.id} has the controller role but is not in quorum.voters",
                hint="add the node to quorum.voters on every node, or remove its controller role",
            ),
        )
