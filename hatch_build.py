"""Compiles the busiest modules into a wheel when `LOGCLUSTER_COMPILE=1` asks for it, and does nothing otherwise.

mypyc makes one shared library of them, and a small one beside each source. The sources stay in the wheel: tracebacks
show them, and `LOGCLUSTER_PURE=1` runs them. See docs/installation.md.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

IS_WANTED: Final = os.environ.get("LOGCLUSTER_COMPILE", "0") not in ("", "0")
COMPILER: Final = ("mypy>=2.5,<2.6", "setuptools>=77", "types-grpcio>=1.85,<2", "types-protobuf>=7.35,<8")
"""Before 2.5, objects of compiled classes went and left weak references to them behind: a crash."""
MODULES: Final = (
    "logcluster/broker/queues/expiry.py",
    "logcluster/broker/queues/log_reader.py",
    "logcluster/broker/queues/partition_driver.py",
    "logcluster/broker/queues/reading.py",
    "logcluster/broker/queues/window.py",
    "logcluster/broker/relay/carriers.py",
    "logcluster/broker/relay/consuming/attachment.py",
    "logcluster/broker/relay/consuming/dispatch.py",
    "logcluster/broker/relay/consuming/link.py",
    "logcluster/broker/relay/consuming/messages.py",
    "logcluster/broker/relay/consuming/served_queue.py",
    "logcluster/broker/relay/consuming/stock.py",
    "logcluster/broker/relay/consuming/subscribers.py",
    "logcluster/broker/relay/publishing.py",
    "logcluster/broker/replication/commit_waiters.py",
    "logcluster/broker/replication/feed.py",
    "logcluster/broker/replication/flusher.py",
    "logcluster/broker/replication/following.py",
    "logcluster/broker/replication/hosted.py",
    "logcluster/broker/replication/leadership.py",
    "logcluster/broker/replication/partition.py",
    "logcluster/broker/replication/replica.py",
    "logcluster/broker/replication/replicated_batches.py",
    "logcluster/broker/replication/role.py",
    "logcluster/broker/replication/stream.py",
    "logcluster/broker/requests/admission.py",
    "logcluster/broker/requests/append_batcher.py",
    "logcluster/broker/requests/batch_checks.py",
    "logcluster/broker/requests/batch_times.py",
    "logcluster/broker/requests/produce.py",
    "logcluster/broker/requests/produce_call.py",
    "logcluster/core/amqp/frames.py",
    "logcluster/core/amqp/messages.py",
    "logcluster/core/amqp/properties.py",
    "logcluster/core/queues/acquisition_locks.py",
    "logcluster/core/queues/backlog.py",
    "logcluster/core/queues/clock_jumps.py",
    "logcluster/core/queues/deliveries.py",
    "logcluster/core/queues/lease_runs.py",
    "logcluster/core/queues/lease_settlements.py",
    "logcluster/core/queues/leases.py",
    "logcluster/core/queues/offset_set.py",
    "logcluster/core/queues/priorities.py",
    "logcluster/core/queues/queue_partition.py",
    "logcluster/core/queues/read_ahead.py",
    "logcluster/core/queues/ready.py",
    "logcluster/core/queues/receipts.py",
    "logcluster/core/queues/relayed.py",
    "logcluster/core/queues/waiting.py",
    "logcluster/core/queues/window.py",
    "logcluster/core/relay/consumers.py",
    "logcluster/core/relay/outbox.py",
    "logcluster/core/replication/append_times.py",
    "logcluster/core/replication/follower.py",
    "logcluster/core/replication/in_sync.py",
    "logcluster/core/replication/leader.py",
    "logcluster/core/replication/producer_state.py",
    "logcluster/protocols/amqp/channel.py",
    "logcluster/protocols/amqp/confirms.py",
    "logcluster/protocols/amqp/consumers.py",
    "logcluster/protocols/amqp/deliveries.py",
    "logcluster/protocols/amqp/intake.py",
    "logcluster/protocols/amqp/methods.py",
    "logcluster/protocols/amqp/prefetch.py",
    "logcluster/protocols/amqp/publisher.py",
    "logcluster/protocols/mqtt/core/decoding.py",
    "logcluster/protocols/mqtt/core/dispatch.py",
    "logcluster/protocols/mqtt/core/encoding.py",
    "logcluster/record/batch.py",
    "logcluster/record/checksum.py",
    "logcluster/record/header.py",
    "logcluster/record/steps.py",
    "logcluster/record/timestamps.py",
    "logcluster/record/varint.py",
    "logcluster/rpc/lane/client_connection.py",
    "logcluster/rpc/lane/connection.py",
    "logcluster/rpc/lane/context.py",
    "logcluster/rpc/lane/frames.py",
    "logcluster/rpc/lane/server.py",
    "logcluster/rpc/lane/server_connection.py",
    "logcluster/rpc/lane/streams.py",
    "logcluster/rpc/large_requests.py",
    "logcluster/runtime/failpoints.py",
    "logcluster/runtime/turn_end.py",
    "logcluster/storage/file_cache.py",
    "logcluster/storage/indexes.py",
    "logcluster/storage/log.py",
    "logcluster/storage/log_retention.py",
    "logcluster/storage/posix_filesystem.py",
    "logcluster/storage/segment.py",
    "logcluster/storage/tail_cache.py",
    "logcluster/wire/replica_messages.py",
)
"""What a profile of a broker shows. Not those with async generators or multiple inheritance: mypyc has neither."""


class CompiledModules(BuildHookInterface[Any]):
    """Adds what was compiled to the wheel."""

    def dependencies(self) -> list[str]:
        """The compiler, and all packages whose types it looks at."""
        if not IS_WANTED:
            return []
        project = self.metadata.core
        extras = project.optional_dependencies
        return [*COMPILER, *project.dependencies, *extras["server"], *extras["traces"]]

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile, unless this is an editable installation: its sources change."""
        if not IS_WANTED or version == "editable":
            return
        self._directory = tempfile.TemporaryDirectory(prefix="logcluster-compiled-")
        target = Path(self._directory.name)
        # A process of its own, because setuptools changes much in the one where it runs.
        subprocess.run([sys.executable, __file__, str(target)], cwd=self.root, check=True)
        libraries = (target / "lib").rglob("*.so")
        build_data["force_include"].update({str(one): str(one.relative_to(target / "lib")) for one in libraries})
        build_data["pure_python"] = False
        build_data["infer_tag"] = True


def _throw_with_one_argument(runtime: Path) -> None:
    """Work around mypyc issue 1214. Under `-W error`, the deprecated call would replace the exception of an `await`."""
    source, call = runtime.read_text(encoding="utf-8"), "(_m, type, value, traceback, NULL)"
    if source.count(call) != 1:
        raise RuntimeError(f"mypyc's {runtime.name} has changed; check whether issue 1214 still needs this patch")
    runtime.write_text(source.replace(call, "(_m, value, NULL)"), encoding="utf-8")


def compile_modules(target: Path) -> None:
    """Compile the modules of the current directory into `target / "lib"`."""
    from mypyc.build import mypycify
    from setuptools import Distribution

    # Without the project's settings: that the types are right in all strictness is checked elsewhere.
    # Errors in modules that are only imported are silenced, so that they cannot break the build.
    options = [
        "--config-file=",
        "--ignore-missing-imports",
        "--follow-imports=silent",
        f"--cache-dir={target / 'types'}",
    ]
    extensions = mypycify(
        [*options, *MODULES],
        opt_level="2",
        debug_level="0",
        multi_file=True,
        target_dir=str(target / "c"),
        group_name="logcluster",
    )
    _throw_with_one_argument(target / "c" / "misc_ops.c")
    build = Distribution({"name": "logcluster", "ext_modules": extensions}).get_command_obj("build_ext")
    build.build_lib, build.build_temp = str(target / "lib"), str(target / "objects")
    build.ensure_finalized()
    build.run()


if __name__ == "__main__":
    compile_modules(Path(sys.argv[1]))
