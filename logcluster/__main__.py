"""Entry point of the console script and of `python -m logcluster`.

Ctrl-C exits silently from the very start. This module imports almost nothing, because an interrupt during an import
would print a traceback.
"""

import os
import signal
import sys
from collections.abc import Callable
from typing import NoReturn

INTERRUPTED = 130


def main() -> None:
    """Run the command line."""
    # A shell starts background jobs with SIGINT ignored. Leave it that way.
    is_interruptible = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_interruptible:
        signal.signal(signal.SIGINT, _leave)
    # Silence the logs of gRPC about failed TLS handshakes; our own errors explain them.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    run = _choose()
    try:
        if is_interruptible:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        run()
    except KeyboardInterrupt:
        _leave()
    finally:
        # During interpreter shutdown, Python would print a traceback for an interrupt.
        if is_interruptible:
            signal.signal(signal.SIGINT, _leave)


def _choose() -> Callable[[], None]:
    if sys.argv[1:2] == ["serve"]:
        from logcluster.cli.serve.fast_start import prepare

        serve = prepare(sys.argv[1:], os.environ)
        if serve is not None:
            return serve
    from logcluster.cli.root import main as run

    return run


def _leave(*_: object) -> NoReturn:
    os._exit(INTERRUPTED)


if __name__ == "__main__":
    main()
