"""The identity of a caller. Transports build a `Caller` from the connection; authorization happens elsewhere."""

from __future__ import annotations

from typing import Final, NamedTuple

KAFKAS_ANONYMOUS: Final = "ANONYMOUS"
"""Kafka's spelling of `ANONYMOUS`."""
ANONYMOUS: Final = "anonymous"
"""The principal of everybody who has not said who it is."""

NODE_USER: Final = "__node"
"""The reserved user that nodes are, whose password is the cluster's secret; no user can be called so."""


class Caller(NamedTuple):
    """The origin of a request, the same for all requests of a connection."""

    principal: str
    """The user's name, the subject of the certificate (RFC 4514: `CN=billing,O=Example`), or `ANONYMOUS`."""
    listener: str
    """Through which door it came: `lane`, `grpc`, `kafka` or `http`."""
    address: str
    """The host it connects from, without a port."""
    client_id: str
    """What the client calls itself; empty if it does not. Anybody can claim any."""
    is_node: bool = False
    """It proved to be a node of this cluster, by a certificate or by the cluster's secret."""
    roles: tuple[str, ...] = ()
    """Those that its token names; roles of users stand in the metadata."""
    is_external: bool = False
    """It connected to an external port, so it is given external addresses and cannot act as a node."""
    credentials_epoch: int | None = None
    """Of the password with which a gRPC call was made. The call ends with that password."""


NOBODY: Final = Caller(principal=ANONYMOUS, listener="", address="", client_id="")
"""Stands for a caller of whom nothing is known."""
THIS_NODE: Final = Caller(principal="", listener="", address="", client_id="", is_node=True)
"""What the cluster does by itself: scheduled records, dead letters."""
