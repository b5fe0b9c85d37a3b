"""DescribeUserScramCredentials and AlterUserScramCredentials."""

from __future__ import annotations

import hashlib
import hmac
from collections import Counter, defaultdict
from typing import Any, Final

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.core.controller.rights_requests import AlterUser, CreateUser
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, UnsupportedSaslMechanism, UserExists, UserNotFound
from logcluster.model.rights import ScramVerifier, User
from logcluster.protocols.kafka.codec.costs import CHANGE_COST
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import error_fields
from logcluster.protocols.kafka.requests import Request, Served

DESCRIBE_SCRAM: Final = MessageApi("DescribeUserScramCredentials", (0, 0))
ALTER_SCRAM: Final = MessageApi("AlterUserScramCredentials", (0, 0))
MECHANISMS: Final = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
"""By Kafka's numbers."""
NUMBERS: Final = {name: number for number, name in MECHANISMS.items()}
DIGESTS: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}


class ScramUserRequests:
    """Handles Kafka's requests for the SCRAM credentials of users.

    Args:
        changes: sends changes to the active controller.
        rights: reads the current users.
    """

    def __init__(self, changes: AdminRequests, rights: RightsRequests) -> None:
        self._changes = changes
        self._rights = rights

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return DESCRIBE_SCRAM.served(self.describe), ALTER_SCRAM.served_to(self.alter)

    async def describe(self, request: Any, caller: Caller) -> Any:
        """Who has a password, and for which mechanisms."""
        users = self._rights.users(caller)
        with_password = [user.name for user in users.values() if user.verifiers]
        counts = Counter([user.name for user in request.users or ()] or sorted(with_password))
        result = DESCRIBE_SCRAM.response.DescribeUserScramCredentialsResult
        results: list[Any] = []
        for name, count in counts.items():
            user = users.get(name)
            error: LogClusterError | None = None
            if count > 1:
                error = UserExists(f"duplicate user {name!r} in the request")
            elif user is None or not user.verifiers:
                error = UserNotFound(f"user {name!r} has no SCRAM credentials")
            infos = [
                result.CredentialInfo(mechanism=NUMBERS[one.mechanism], iterations=one.iterations)
                for one in (user.verifiers if user is not None and error is None else ())
            ]
            results.append(result(user=name, credential_infos=infos, **error_fields(error)))
        return DESCRIBE_SCRAM.response(**error_fields(None), results=results)

    async def alter(self, message: Any, request: Request) -> Any:
        """Set and remove passwords. A user who is not there is made; one whose last password goes stays, without."""
        result = ALTER_SCRAM.response.AlterUserScramCredentialsResult
        results: list[Any] = []
        by_user: defaultdict[str, tuple[list[Any], list[Any]]] = defaultdict(lambda: ([], []))
        for one in message.deletions:
            by_user[one.name][0].append(one)
        for one in message.upsertions:
            by_user[one.name][1].append(one)
        for name, (deletions, upsertions) in by_user.items():
            await request.turns.begin(CHANGE_COST)
            error: LogClusterError | None = None
            try:
                await self._alter(request.caller, name, deletions=deletions, upsertions=upsertions)
            except LogClusterError as refusal:
                error = refusal
            results.append(result(user=name, **error_fields(error)))
        return ALTER_SCRAM.response(results=results)

    async def _alter(self, caller: Caller, name: str, *, deletions: list[Any], upsertions: list[Any]) -> None:
        """Raises what the controller does, or what is wrong with the request."""
        users = self._rights.users(caller)
        removed = [_mechanism(one.mechanism) for one in deletions]
        verifiers = tuple(verifier_of(_mechanism(one.mechanism), one) for one in upsertions)
        mechanisms = [*removed, *(one.mechanism for one in verifiers)]
        if len(set(mechanisms)) < len(mechanisms):
            raise UserExists(f"the same credential of user {name!r} cannot be altered twice in one request")
        user = users.get(name)
        if not set(removed) <= _mechanisms_of(user):
            raise UserNotFound(f"user {name!r} has no credential for {', '.join(removed)}")
        if user is None:
            await self._changes.change(caller, CreateUser(name=name, verifiers=verifiers))
        else:
            change = AlterUser(name=name, verifiers=verifiers, remove_mechanisms=tuple(removed))
            await self._changes.change(caller, change)


def verifier_of(mechanism: str, asked: Any) -> ScramVerifier:
    """What a password is verified with, made of the salted password (RFC 5802, section 3)."""
    digest, salted = DIGESTS[mechanism], bytes(asked.salted_password)
    return ScramVerifier(
        mechanism=mechanism,
        salt=bytes(asked.salt),
        iterations=asked.iterations,
        stored_key=hashlib.new(digest, hmac.digest(salted, b"Client Key", digest)).digest(),
        server_key=hmac.digest(salted, b"Server Key", digest),
    )


def _mechanism(number: int) -> str:
    if number not in MECHANISMS:
        raise UnsupportedSaslMechanism(f"unknown SCRAM mechanism {number}")
    return MECHANISMS[number]


def _mechanisms_of(user: User | None) -> set[str]:
    return set() if user is None else {one.mechanism for one in user.verifiers}
