"""Decides which previous password of a user stays valid, so that its clients can change over without an outage."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from logcluster.core.controller.rights_requests import AlterUser
from logcluster.model.errors import InvalidRequest, PreconditionFailed
from logcluster.model.limits import OLD_PASSWORD_MS_MAX
from logcluster.model.rights import OldPassword, ScramVerifier, User

OLD_PASSWORD_FEATURE_LEVEL: Final = 5


def old_password_after(user: User, verifiers: tuple[ScramVerifier, ...], request: AlterUser) -> OldPassword | None:
    """The old password of a user whose verifiers become these. A change ends the one before.

    Raises:
        InvalidRequest: the period is out of range, or the request sets no password.
        PreconditionFailed: the new verifiers do not have the salts of the present ones.
    """
    if not request.keep_old_password_ms:
        return user.old_password if verifiers == user.verifiers else None
    if not 0 < request.keep_old_password_ms <= OLD_PASSWORD_MS_MAX:
        raise InvalidRequest("an old password can be kept for up to 30 days")
    if not request.verifiers or request.remove_mechanisms:
        raise InvalidRequest("an old password can be kept only by a request that sets a new one, and removes none")
    until_ms = request.time_ms + request.keep_old_password_ms
    if verifiers == user.verifiers:  # the same password again: only the period changes
        running = user.valid_old_password(request.time_ms)
        return user.old_password if running is None else replace(running, until_ms=until_ms)
    check_shared_salts(user.verifiers, verifiers)
    old = OldPassword(verifiers=user.verifiers, until_ms=until_ms, credentials_epoch=user.credentials_epoch)
    return old if old.verifiers else None


def check_shared_salts(old: tuple[ScramVerifier, ...], new: tuple[ScramVerifier, ...]) -> None:
    """Raise `PreconditionFailed` unless one SCRAM challenge serves both passwords."""
    challenges = {(one.mechanism, one.salt, one.iterations) for one in new}
    if not all((one.mechanism, one.salt, one.iterations) in challenges for one in old):
        raise PreconditionFailed(
            "the new password does not have the salt of the old one, which may have been changed meanwhile",
            hint="try again",
        )


def with_epochs(user: User, known: User | None, index: int) -> User:
    """An imported user. A password that it had before keeps its epoch, because a new one would end its connections."""
    before = [] if known is None else [known.old_password, known]
    epochs = {one.verifiers: one.credentials_epoch for one in before if one is not None}
    old = user.old_password
    if old is not None:
        old = replace(old, credentials_epoch=epochs.get(old.verifiers, -index))  # no other password has had that
    return replace(user, credentials_epoch=epochs.get(user.verifiers, index), old_password=old)
