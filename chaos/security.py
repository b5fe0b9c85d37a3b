"""A run with TLS, the nodes' secret and users: certificates of an authority of its own, a super user, a user for each
workload with the rights that it needs (`chaos.rights`), a stranger without any, and a bystander whose rights change.

The nodes have a secret in every run: `logcluster.testing.devcluster` makes it. A deployment on Kubernetes already has
certificates and a super user, which the environment names.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from chaos import network, node_links
from chaos.foreign.clients import IN_PYTHON
from chaos.identity import Identity
from chaos.interfaces import FaultFailed
from chaos.rights import NEEDED, rules_for
from chaos.scenario import Scenario
from chaos.workloads import WORKLOADS
from chaos.workloads.sqs.queues import SqsWorker
from logcluster.client.client import Client, connect
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import USER, Acl, AclOperation, Permission, ResourceType

ROOT: Final = "root"
STRANGER: Final = "stranger"
BYSTANDER: Final = "bystander"
TARGETS: Final = frozenset({"processes", "netns", "pods"})
CHANGE_INTERVAL_S: Final = 1.0
DEPLOYMENT_USER_PREFIX: Final = "chaos-"
"""Keeps the run's users apart from those of a deployment, such as the chart's `admin`."""
DEPLOYMENT_VARIABLES: Final = {
    "ca_file": "LOGCLUSTER_CHAOS_CA_FILE",
    "user": "LOGCLUSTER_CHAOS_USER",
    "password_file": "LOGCLUSTER_CHAOS_PASSWORD_FILE",
}
"""Not the variables of the command line, which would also authenticate the clients that must stay anonymous."""


def supports_security(scenario: Scenario) -> bool:
    """Whether all of a scenario's clusters, clients and faults work with TLS and users."""
    everyone = [*scenario.preparations, *scenario.clients, *scenario.proofs]
    return (
        not (scenario.release or scenario.standby_brokers)
        and all(one.workload in NEEDED and one.options.get("client", IN_PYTHON[0]) in IN_PYTHON for one in everyone)
        and all(fault.kind != "fill-disk" for fault in scenario.faults)  # `chaos.filler` does not log in
    )


def deployed_super_user() -> Identity:
    """The super user of an existing deployment, from the environment.

    Raises:
        FaultFailed: a variable is not set, or names no file.
    """
    given = {field: os.environ.get(variable, "") for field, variable in DEPLOYMENT_VARIABLES.items()}
    if unset := [DEPLOYMENT_VARIABLES[field] for field, value in given.items() if not value]:
        raise FaultFailed(f"--secure needs the CA and a super user of the deployment; set {', '.join(unset)}")
    for field in ("ca_file", "password_file"):
        if not Path(given[field]).is_file():
            raise FaultFailed(f"{DEPLOYMENT_VARIABLES[field]} names {given[field]}, which is not a file")
    return Identity(**given)


class Security:
    """The users of one run.

    Args:
        directory: for certificates and passwords; readable by this user only.
        generosity: rules beyond those that the workloads need, to see that the run finds them.
        deployed: the super user of a cluster that already has TLS and users.
    """

    def __init__(self, directory: Path, *, generosity: Iterable[Acl] = (), deployed: Identity | None = None) -> None:
        self._deployed = deployed
        self._prefix = "" if deployed is None else DEPLOYMENT_USER_PREFIX
        self._directory = directory
        self._settings: Mapping[str, Mapping[str, object]] | None = None
        self._generosity = list(generosity)
        self.change_count = 0
        """How often the bystander's rights were changed."""

    def settings(self, broker_count: int) -> Mapping[str, Mapping[str, object]]:
        """Make the certificates; returns what goes into every node.toml.

        Raises:
            FaultFailed: certificates cannot be made here.
        """
        if self._deployed is not None:
            self._directory.mkdir(parents=True, mode=0o700, exist_ok=True)
            return {}
        if self._settings is None:  # a restored cluster uses the certificates of its source
            self._settings = self._create_certificates(broker_count)
        return self._settings

    def _create_certificates(self, broker_count: int) -> Mapping[str, Mapping[str, object]]:
        try:
            import trustme
        except ImportError:
            raise FaultFailed("trustme is required to create certificates: install it, or `logcluster[dev]`") from None
        self._directory.mkdir(parents=True, mode=0o700)
        prefixes = node_links.ADDRESS_PREFIX, network.PREFIX
        addresses = [node_links.address_of(node, prefix) for prefix in prefixes for node in range(broker_count)]
        authority = trustme.CA()
        issued = authority.issue_cert("127.0.0.1", "localhost", *addresses)
        files = {"ca_file": "ca.crt", "cert_file": "node.crt", "key_file": "node.key"}
        authority.cert_pem.write_to_path(self._directory / files["ca_file"])
        (self._directory / files["cert_file"]).write_bytes(b"".join(part.bytes() for part in issued.cert_chain_pems))
        issued.private_key_pem.write_to_path(self._directory / files["key_file"])
        return {"tls": {name: str(self._directory / file) for name, file in files.items()}}

    def identity(self, user: str) -> Identity:
        """Whoever has this name; workloads have that of their kind."""
        password_file = self._directory / f"{user}.password"
        if self._deployed is not None:
            own = replace(self._deployed, user=self._prefix + user, password_file=str(password_file))
            return self._deployed if user == ROOT else own
        return Identity(ca_file=str(self._directory / "ca.crt"), user=user, password_file=str(password_file))

    async def create_users(self, bootstrap: str, workloads: Mapping[str, Iterable[Mapping[str, object]]]) -> None:
        """Close the new cluster: the first user is the super user. In a deployment, replace earlier runs' users.

        Args:
            workloads: all that the run has, with the options of each of their clients.

        Raises:
            FaultFailed: nobody knows what a workload needs.
            LogClusterError: the cluster refuses.
        """
        if unknown := sorted(workloads.keys() - NEEDED.keys()):
            raise FaultFailed(f"chaos/rights.py defines no permissions for {', '.join(unknown)}")
        rules = set(self._generosity)
        for workload, several in workloads.items():
            for options in several:
                parsed = msgspec.convert(options, WORKLOADS[workload].options_type)
                rules.update(rules_for(workload, parsed, user_prefix=self._prefix))
        users = sorted({*workloads, STRANGER, BYSTANDER})
        if self._deployed is None:
            async with connect(bootstrap, **Identity(ca_file=self.identity(ROOT).ca_file).connecting()) as nobody:
                await nobody.admin.create_user(ROOT, self._new_password(ROOT))
        async with connect(bootstrap, **self.identity(ROOT).connecting()) as client:
            existing = {facts.name for facts in await client.admin.users()}
            for user in users:
                if (name := self._prefix + user) in existing:
                    await client.admin.delete_user(name)
                    await client.admin.delete_acls(principal=f"{USER}{name}")
                await client.admin.create_user(name, self._new_password(user))
                if user in workloads and issubclass(WORKLOADS[user], SqsWorker):
                    key = await client.admin.create_access_key(name)
                    self.identity(user).access_key_file.write_text(f"{key.key_id} {key.secret}\n", encoding="utf-8")
            await client.admin.create_acls(sorted(rules))

    def _new_password(self, user: str) -> str:
        password = secrets.token_urlsafe()
        Path(self.identity(user).password_file).write_text(password + "\n", encoding="utf-8")
        return password

    async def keep_changing(self, client: Client, topics: list[str], rng: Random) -> None:
        """Give the bystander rules and take them back, until cancelled; what fails is a fault's doing."""
        operations = AclOperation.READ, AclOperation.WRITE, AclOperation.DESCRIBE
        principal = f"{USER}{self._prefix}{BYSTANDER}"
        while True:
            permission = rng.choice(list(Permission))
            rule = Acl.allow(principal, rng.choice(operations), ResourceType.TOPIC, rng.choice(topics))
            try:
                if rng.random() < 0.5:
                    await client.admin.create_acls([rule._replace(permission=permission)])
                else:
                    await client.admin.delete_acls(principal=rule.principal, operation=rule.operation)
                self.change_count += 1
            except LogClusterError:
                pass
            await asyncio.sleep(CHANGE_INTERVAL_S)
