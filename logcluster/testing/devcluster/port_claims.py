"""Keeps processes that look for free ports at the same time, such as parallel tests, from choosing the same ones.

A TCP port looks free until its node has started, and again while the node is down. So a process also binds the UDP port
of the same number, which the operating system gives to one process only and releases when that process ends.
"""

from __future__ import annotations

import os
import socket
import threading
from collections import deque
from typing import Final

CLAIMS_MAX: Final = 64
"""A process gives up its oldest claim for each further one, because each takes a file descriptor."""

_descriptors: Final[deque[int]] = deque()
_lock: Final = threading.Lock()


def open_claim(host: str, port: int) -> socket.socket | None:
    """Claim a port number until the socket is closed. Return None if this process or another has claimed it."""
    claim = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    try:
        claim.bind((host, port))
    except OSError:
        claim.close()
        return None
    return claim


def claim_port(host: str, port: int) -> bool:
    """Claim a port number for this process. Return False if it is claimed already."""
    if (claim := open_claim(host, port)) is None:
        return False
    with _lock:
        _descriptors.append(claim.detach())
        if len(_descriptors) > CLAIMS_MAX:
            os.close(_descriptors.popleft())
    return True
