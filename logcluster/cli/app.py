"""The complete command tree as one object, for tests and generators. The program itself starts in `__main__`."""

import os

from logcluster.cli import root

__all__ = ["app", "main"]

app = root.build()


def main() -> None:
    """Entry point of the console scripts that the first release installed."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # as `__main__` does
    root.main()
