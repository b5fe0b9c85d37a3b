"""The client: producers, consumers, queues and admin calls, over the lane or gRPC.

It may import `rpc`, `wire`, `runtime`, `record` and `model`, but no server code. The pure parts (`accumulator`,
`subscription`, `deliveries`) decide, `sender` and `fetcher` do the I/O, and `producer`, `consumer` and `admin` are the
public interface. Start reading at `client`.

This file imports nothing, so that `import logcluster` stays fast.
"""
