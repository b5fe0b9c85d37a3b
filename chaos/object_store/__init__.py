"""A real S3 service (SeaweedFS) on loopback with dummy keys, and a proxy that makes it fail."""

from chaos.object_store.proxy import FaultProxy
from chaos.object_store.server import SECRET, dummy_environment, request, seaweedfs, why_no_seaweedfs

__all__ = ["SECRET", "FaultProxy", "dummy_environment", "request", "seaweedfs", "why_no_seaweedfs"]
