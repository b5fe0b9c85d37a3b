"""The RPC services that nodes call on one another, and the permission that every RPC requires."""
