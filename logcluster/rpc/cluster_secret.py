"""Reads the cluster secret. Anyone who has it is trusted as a node, so only the node's user should read the file."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from logcluster.model.errors import InvalidConfig
from logcluster.runtime.entropy import SystemEntropy
from logcluster.runtime.files import write_whole

KEY: Final = "security.secret_file"
LENGTH_MIN: Final = 32
LENGTH_MAX: Final = 1_024
SECRETS_MAX: Final = 4
_MAKE_ONE: Final = "generate one secret for all nodes: openssl rand -hex 32"


def read_secrets(path: str | Path) -> tuple[str, ...]:
    """Read the secrets, one on each line: all of them are taken from others, who are shown the first that they know.

    More than one there are while the secret changes.

    Raises:
        InvalidConfig: the file cannot be read, or what it holds is no secret.
    """
    try:
        content = Path(path).read_bytes()
    except OSError as error:
        raise InvalidConfig(
            f"{KEY}: cannot read {path}: {error.strerror}",
            hint="check the path, and that the node's user can read the file",
        ) from error
    found = tuple(line.strip() for line in content.splitlines() if line.strip())
    if not 1 <= len(found) <= SECRETS_MAX:
        raise InvalidConfig(
            f"{KEY}: {path} contains {len(found)} secrets, but must contain 1 to {SECRETS_MAX}", hint=_MAKE_ONE
        )
    for number, secret in enumerate(found, start=1):
        if not all(0x21 <= byte <= 0x7E for byte in secret):
            # How other characters are written in bytes would have to agree on all nodes.
            told = "must contain only ASCII letters, digits and punctuation"
        elif not LENGTH_MIN <= len(secret) <= LENGTH_MAX:
            told = f"has {len(secret):,} characters, but must have {LENGTH_MIN} to {LENGTH_MAX:,}"
        else:
            continue
        raise InvalidConfig(f"{KEY}: secret {number} of {path} {told}", hint=_MAKE_ONE)
    return tuple(secret.decode("ascii") for secret in found)


def is_read_by_others(path: str | Path) -> bool:
    """Whether users beside the owner and the group may read the file."""
    try:
        return bool(Path(path).stat().st_mode & 0o004)
    except OSError:
        return False


def make_secret_file(path: Path) -> None:
    """Write a new secret, unless there is a file; only this user may read it."""
    if path.exists():
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    write_whole(path, new_secret() + "\n", is_private=True)


def new_secret() -> str:
    """A secret that nobody knows."""
    entropy = SystemEntropy()
    return (entropy.random_id() + entropy.random_id()).hex()
