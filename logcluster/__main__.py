"""The console script and `python -m logcluster`: Ctrl-C ends them silently from the first moment on.

Imports next to nothing by itself, because whoever interrupts the imports that follow would see where they were.
"""

import os
import signal
import sys
from collections.abc import Callable
from typing import NoReturn

INTERRUPTED = 130


def main() -> None:
    """Run the command line."""
    # Who starts us may have it ignored, for a job in the background: so it stays.
    is_interruptible = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_interruptible:
        signal.signal(signal.SIGINT, _leave)
    # grpc reports failed TLS handshakes on standard error by itself; ours say what they mean.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    run = _choose()
    try:
        if is_interruptible:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        run()
    except KeyboardInterrupt:
        _leave()
    finally:
        # What is left to do is Python's own end, which tells of every interrupt.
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
