"""Checks that the packages of the `server` extra are installed before a command imports code that needs them."""

from __future__ import annotations

from importlib.util import find_spec
from typing import Final

from logcluster.cli.failures import CommandFailed

_PACKAGES: Final = ("cryptography", "msgspec", "psutil", "rocksdict", "structlog")


def require_server_extra(what: str) -> None:
    """Check that broker code can be imported.

    Args:
        what: the command that needs it, for the message.

    Raises:
        CommandFailed: a package is missing; says which, and how to install it.
    """
    missing = [name for name in _PACKAGES if find_spec(name) is None]
    if missing:
        raise CommandFailed(
            f"{what} requires server packages that are not installed: {', '.join(missing)}",
            hint="pip install 'logcluster[server]'",
        )


def require_simulator() -> None:
    """Check that the simulator can be imported. Its Kafka clients encode with kafka-python."""
    from logcluster.runtime.packages import require_release

    require_server_extra("logcluster sim")
    require_release("logcluster sim", "kafka-python", "3.0.12")
