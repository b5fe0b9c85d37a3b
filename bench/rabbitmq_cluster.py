"""A RabbitMQ cluster on loopback, for the benchmarks and tests that compare with it."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle
from pathlib import Path

import psutil

RABBITMQ_NODES = 3
PATIENCE_S = 180
# The default prefetch of 10 would starve the subscribers.
MQTT_SETTINGS = """mqtt.durable_queue_type = quorum
mqtt.prefetch = 1000
mqtt.tcp_listen_options.backlog = 4096
mqtt.tcp_listen_options.nodelay = true
"""
STREAM_SETTINGS = """stream.listeners.tcp.1 = 127.0.0.1:{}
stream.advertised_host = 127.0.0.1
"""
LOOPBACK_INETRC = """{hosts_file, ""}.
{host, {127,0,0,1}, ["localhost", "%s"]}.
{lookup, [file]}.
"""


def family(pids: Sequence[int]) -> list[psutil.Process]:
    """These processes and their descendants."""
    roots = [psutil.Process(pid) for pid in pids]
    return [*roots, *(child for root in roots for child in root.children(recursive=True))]


@contextmanager
def running(
    command: Sequence[object], folder: Path, environment: dict[str, str], *, stop_timeout_s: float = 5
) -> Iterator[subprocess.Popen[bytes]]:
    """A process, which is stopped with all its descendants. Its output is shown if the block fails."""
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(
            list(map(str, command)), cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
        try:
            yield process
        except Exception:
            log.seek(0)
            print(log.read()[-3_000:].decode(errors="replace"), file=sys.stderr)
            raise
        finally:
            members = family([process.pid]) if process.poll() is None else []
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(stop_timeout_s)
            for member in members:
                with suppress(psutil.NoSuchProcess):
                    member.kill()
            process.wait()


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def wait_for_port(process: subprocess.Popen[bytes], port: int) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while process.poll() is None and time.monotonic() < deadline:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.1)
    raise RuntimeError(f"{process.args!r} does not listen on port {port}")


@contextmanager
def rabbitmq(
    prefix: Path,
    folder: Path,
    *,
    node_count: int = RABBITMQ_NODES,
    mqtt: bool = False,
    streams: bool = False,
    plugins: Sequence[str] = (),
    settings: str = "",
) -> Iterator[tuple[list[str], list[int]]]:
    """Up to three clustered nodes with a port mapper of their own; yields their AMQP or MQTT URLs, and their pids.

    With `streams`, the URLs of the stream protocol follow the others.
    """
    epmd_port, *ports = free_ports(13)
    served = (ports[6:] if mqtt else ports)[:node_count]
    stream_ports = ports[9:][:node_count] if streams else []
    names = [f"bench{number}@localhost" for number in range(node_count)]
    common = {
        "PATH": f"{prefix}/bin:/usr/bin:/bin",
        "HOME": str(folder),
        "LANG": "C.UTF-8",
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(epmd_port),
        # Also for the helper nodes that RabbitMQ starts. Busy waiting would take the cores from the clients.
        "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} "
        "+sbwt none +sbwtdcpu none +sbwtdio none",
        "RUNNING_UNDER_SYSTEMD": "true",  # the script then becomes the server instead of starting it
    }
    cookie = folder / ".erlang.cookie"
    cookie.write_text(os.urandom(16).hex())
    cookie.chmod(0o400)
    plugins = list(plugins) + ["rabbitmq_mqtt"] * mqtt + ["rabbitmq_stream"] * streams
    (folder / "plugins").write_text(f"[{','.join(plugins)}].")
    if streams:
        # Stream replicas would listen on all interfaces, and are reached by the machine's name.
        (folder / "inetrc").write_text(LOOPBACK_INETRC % socket.gethostname().partition(".")[0])
        common["ERL_INETRC"] = str(folder / "inetrc")
        common["ERL_AFLAGS"] += " -kernel inet_default_listen_options [{bind_to_device,<<108,111>>}]"  # "lo"
    with ExitStack() as stack:
        epmd = [prefix / "bin/epmd", "-address", "127.0.0.1", "-port", epmd_port]
        wait_for_port(stack.enter_context(running(epmd, folder, common)), epmd_port)
        nodes = []
        for number, name in enumerate(names):
            config = folder / f"node{number}.conf"
            config.write_text(
                f"listeners.tcp.1 = 127.0.0.1:{ports[number]}\ndistribution.listener.interface = 127.0.0.1\n"
                "cluster_formation.peer_discovery_backend = classic_config\n"
                + "".join(f"cluster_formation.classic_config.nodes.{at} = {one}\n" for at, one in enumerate(names, 1))
                + (f"mqtt.listeners.tcp.1 = 127.0.0.1:{served[number]}\n{MQTT_SETTINGS}" if mqtt else "")
                + (STREAM_SETTINGS.format(stream_ports[number]) if streams else "")
                + settings
            )
            own = {
                "RABBITMQ_NODENAME": name,
                "RABBITMQ_DIST_PORT": str(ports[3 + number]),
                "RABBITMQ_CONFIG_FILE": str(config),
                "RABBITMQ_MNESIA_BASE": str(folder / f"data{number}"),
                "RABBITMQ_LOG_BASE": str(folder / "logs"),
                "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
            }
            server = [prefix / "lib/rabbitmq/sbin/rabbitmq-server"]
            nodes.append(stack.enter_context(running(server, folder, common | own, stop_timeout_s=0)))
        for node, port in zip(cycle(nodes), served + stream_ports):
            wait_for_port(node, port)
        url = "mqtt://127.0.0.1:{}" if mqtt else "amqp://guest:guest@127.0.0.1:{}/%2F"
        stream_urls = [f"rabbitmq-stream://guest:guest@127.0.0.1:{port}/%2f" for port in stream_ports]
        yield [url.format(port) for port in served] + stream_urls, [node.pid for node in nodes]
