"""The call details that gRPC's generated code uses to look up a handler."""

from __future__ import annotations

import grpc


class CallDetails(grpc.HandlerCallDetails):
    """A call of one method, such as `/logcluster.v1.DataService/Produce`."""

    def __init__(self, method: str) -> None:
        self.method = method
        self.invocation_metadata = ()
