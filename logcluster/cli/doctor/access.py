"""The checks of `logcluster doctor` for authentication and permissions, and its advice when access is denied.

The functions are pure, except that they read the token file. A broker does not reveal why authentication failed, so
only the client can tell that a token has expired.
"""

from __future__ import annotations

import base64
import json
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.cluster_checks import Check, failed, passed, warned
from logcluster.apps.overview.refresh import is_denial
from logcluster.apps.overview.text import span_text
from logcluster.cli.admin.acl_text import Resource
from logcluster.core.rights.wording import resource_text, rule_text, word
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import AuthenticationFailed, TlsHandshakeFailed
from logcluster.model.rights import AclOperation, ResourceType

if TYPE_CHECKING:
    from logcluster.cli.global_options import Settings
    from logcluster.client.admin.rights import AclDecision, CallerFacts
    from logcluster.client.client import Client

LOGIN: Final = "login"
RIGHTS: Final = "rights"
_CREDENTIAL_OPTIONS: Final = (
    "--user NAME, --token-file FILE, or --tls-cert and --tls-key; the cluster's administrator issues credentials"
)
WANTED: Final[dict[ResourceType, tuple[AclOperation, ...]]] = {
    ResourceType.TOPIC: (AclOperation.READ, AclOperation.WRITE),
    ResourceType.GROUP: (AclOperation.READ,),
}
"""The operations that clients need on each type of resource."""

Answers = Sequence[tuple[AclOperation, "AclDecision"]]


def is_refusal(error: Exception | None) -> bool:
    """Whether a broker responded, and refused the caller or the request."""
    return is_denial(error) or isinstance(error, AuthenticationFailed)


def next_step(error: Exception | None, otherwise: str, settings: Settings, now_ms: int) -> str:
    """What to do about an address that takes connections, and refuses a call."""
    if isinstance(error, TlsHandshakeFailed):
        return TlsHandshakeFailed.default_hint
    if isinstance(error, AuthenticationFailed) and "fingerprint" in error.facts and settings.tls_cert is not None:
        return f"replace the certificate {settings.tls_cert}; `logcluster certificate ls` lists blocked certificates"
    if isinstance(error, AuthenticationFailed):
        return _credential_advice(settings, now_ms)
    if is_denial(error):
        if settings.user is None and settings.token_file is None and settings.tls_cert is None:
            return f"authenticate with {_CREDENTIAL_OPTIONS}"
        return (
            "run the check as a super user, or have one run "
            f"`{_grant(settings.user or 'NAME', 'describe', '--cluster')}`"
        )
    return otherwise


def _credential_advice(settings: Settings, now_ms: int) -> str:
    if settings.token_file is not None:
        expired_ms = _token_end_ms(settings.token_file)
        if expired_ms is not None and expired_ms < now_ms:
            return f"get a new token: the one in {settings.token_file} expired {span_text(now_ms - expired_ms)} ago"
        return "check that the token's `iss` and `aud` claims match the `security.oidc_*` settings of the nodes"
    if settings.user is not None:
        return (
            f"check the user name and password; a super user can verify that {settings.user} exists with `logcluster "
            f"user ls`, and set a new password with `logcluster user passwd {settings.user}`"
        )
    return f"authenticate with {_CREDENTIAL_OPTIONS}"


def _token_end_ms(path: str) -> int | None:
    """Return the token's unverified expiry time, or None if it has none or cannot be parsed."""
    try:
        payload = Path(path).read_text(encoding="ascii").strip().split(".")[1]
        claims = json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
        return int(float(claims["exp"]) * 1000)
    except OSError, ValueError, IndexError, KeyError, TypeError:
        return None


async def ask_who(client: Client) -> CallerFacts:
    """Return the caller's identity as the broker sees it."""
    return await client.admin.who_am_i()


def login(found: CallerFacts) -> Check:
    """Check whether the caller is authenticated. Nodes report themselves whether other machines find them open."""
    if found.requires_authentication and found.principal == ANONYMOUS:
        return failed(LOGIN, "", "the cluster requires authentication", f"authenticate with {_CREDENTIAL_OPTIONS}")
    if not found.rights_apply and not found.requires_authentication:
        return passed(LOGIN, "", "there are no users: anyone who can reach the cluster has full access")
    if found.principal == ANONYMOUS:
        step = f"authenticate with {_CREDENTIAL_OPTIONS}"
        return warned(LOGIN, "", "you are not authenticated and have only the permissions of anonymous callers", step)
    roles = f", with the roles {', '.join(found.roles)}" if found.roles else ""
    may = ", a super user" if found.is_super else roles
    return passed(LOGIN, "", f"{found.principal}{may}, from {found.address}")


async def ask_rights(client: Client, resource: Resource) -> Answers:
    """What the caller may do with a resource, of all that clients do."""
    return [
        (operation, await client.admin.check_acl(operation, resource.resource_type, resource.name))
        for operation in WANTED[resource.resource_type]
    ]


def rights(resource: Resource, answers: Answers, who: str) -> Check:
    """Whether the caller may do anything with a resource; which rules decide."""
    subject = resource_text(resource.resource_type, resource.name)
    found_text = "; ".join(
        f"{word(operation)}: {'yes' if answer.is_allowed else 'no'}, "
        f"{answer.reason if answer.rule is None else rule_text(answer.rule)}"
        for operation, answer in answers
    )
    if any(answer.is_allowed for _, answer in answers):
        return passed(RIGHTS, subject, found_text)
    if any(answer.rule is not None for _, answer in answers):
        return failed(
            RIGHTS, subject, found_text, "a deny ACL overrides all allow ACLs; remove it with `logcluster acl rm`"
        )
    granted = _grant(who, word(answers[0][0]), f"--{word(resource.resource_type)} {shlex.quote(resource.name)}")
    return failed(RIGHTS, subject, found_text, f"have a super user run `{granted}`")


def _grant(who: str, operation: str, resource: str) -> str:
    return f"logcluster acl add {shlex.quote(who)} --operation {operation} {resource}"
