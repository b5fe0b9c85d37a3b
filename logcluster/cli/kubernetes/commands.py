"""The options and help of `logcluster kubernetes`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Final

import typer

from logcluster.cli.admin.moves import ThrottleOption, throttle_rate
from logcluster.cli.command import command, new_group
from logcluster.cli.failures import failure_of
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note
from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import SystemClock

TERMINATION_LOG: Final = Path("/dev/termination-log")
INIT_TIMEOUT_MS: Final = 10 * 60 * 1000

app = new_group("Start and scale brokers in Kubernetes. The Helm chart and the manifests run these commands.")

NamespaceOption = Annotated[
    str,
    typer.Option(
        "--namespace", metavar="NAME", envvar="POD_NAMESPACE", help="Namespace. [default: that of the service account]"
    ),
]
BrokersOption = Annotated[int, typer.Option("--brokers", metavar="N", min=0, help="Number of broker pods to keep.")]


@contextmanager
def _reporting_to_kubelet() -> Iterator[None]:
    """Copy the final error to the termination log, which `kubectl describe pod` shows."""
    try:
        yield
    except (LogClusterError, OSError) as error:
        failure = error if isinstance(error, LogClusterError) else failure_of(error)
        text = f"error: {failure.message}\n" + (f"hint: {failure.hint}\n" if failure.hint else "")
        with suppress(OSError):
            if TERMINATION_LOG.exists():
                TERMINATION_LOG.write_text(text, encoding="utf-8", errors="replace")
        raise


# The manifests take exit code 2 for an image without this command, so Typer must not validate these options.
@command(app, "init", example="logcluster kubernetes init --pod logcluster-0 --overrides /run/logcluster/pod.toml")
def kubernetes_init(
    settings: Settings,
    pod: Annotated[str, typer.Option("--pod", metavar="NAME", envvar="POD_NAME", help="Name of this pod.")] = "",
    namespace: NamespaceOption = "",
    node: Annotated[str, typer.Option("--node", metavar="NAME", envvar="NODE_NAME", help="Name of its Node.")] = "",
    overrides: Annotated[
        str, typer.Option("--overrides", metavar="FILE", envvar="LOGCLUSTER_OVERRIDES", help="File to write.")
    ] = "/run/logcluster/pod.toml",
    zone_label: Annotated[
        str,
        typer.Option(
            "--zone-label",
            metavar="LABEL",
            envvar="LOGCLUSTER_POD_ZONE_LABEL",
            help="Label of the Node that becomes node.rack.",
        ),
    ] = "",
    external: Annotated[
        str,
        typer.Option(
            "--external",
            metavar="TYPE",
            envvar="LOGCLUSTER_POD_EXTERNAL",
            help="Advertise the Service POD-external to outside clients: LoadBalancer or NodePort.",
        ),
    ] = "",
    external_host: Annotated[
        str,
        typer.Option(
            "--external-host",
            metavar="HOST",
            envvar="LOGCLUSTER_POD_EXTERNAL_HOST",
            help="Host for outside clients. [default: the address of the load balancer or the Node]",
        ),
    ] = "",
    data_dir: Annotated[
        str,
        typer.Option("--data-dir", metavar="DIR", envvar="LOGCLUSTER_POD_DATA_DIR", help="The node's data directory."),
    ] = "/var/lib/logcluster/data",
) -> None:
    """Write a pod's addresses and rack to its overrides file.

    This is the init container. If a ClusterIP Service has the pod's name and selects it, the broker advertises that
    Service. The files of a decommissioned broker are moved to DIR.decommissioned-N, so that the pod joins as a new
    broker. --timeout limits the wait for a load balancer's address, and is 10m by default.

    API errors are retried for 20 s. After that, the file from an earlier run is kept. If there is none, the command
    fails with --external, and otherwise continues with a warning.
    """
    from logcluster.apps.kubernetes.api import KubernetesApi
    from logcluster.apps.kubernetes.claim import set_aside_decommissioned
    from logcluster.cli.kubernetes.pod import Pod, write_overrides

    with _reporting_to_kubelet():
        api = KubernetesApi(os.environ, namespace, note)
        this = Pod(name=pod, node=node, zone_label=zone_label, external=external, external_host=external_host)
        timeout_ms = settings.timeout_ms if settings.has_timeout else INIT_TIMEOUT_MS
        found = write_overrides(api, this, Path(overrides), timeout_ms)
        if aside := set_aside_decommissioned(Path(data_dir)):
            note(f"moved the files of a decommissioned broker to {aside}, which you can delete; it joins as a new one")
    if found is None:
        text = f"kept {overrides}"
    else:
        text = f"wrote {overrides}: {', '.join(f'{name}={value}' for name, value in found.items()) or 'no settings'}"
    done(settings, {"file": overrides, "settings": found, "set_aside": aside and str(aside)}, text)


@command(app, "prepare", example="logcluster kubernetes prepare --statefulset logcluster --brokers 3 --timeout 30m")
async def kubernetes_prepare(
    settings: Settings,
    statefulset: Annotated[str, typer.Option("--statefulset", metavar="NAME", help="The brokers' StatefulSet.")],
    brokers: BrokersOption,
    processes: Annotated[
        int | None, typer.Option("--processes", metavar="N", min=1, help="Fail if the pods run more brokers each.")
    ] = None,
    namespace: NamespaceOption = "",
    create_secret: Annotated[
        str | None,
        typer.Option("--create-secret", metavar="NAME", help="Create this Secret with a cluster secret if missing."),
    ] = None,
    throttle: ThrottleOption = None,
    release: Annotated[
        str | None, typer.Option("--release", metavar="JSON", help="What the chart is about to deploy.")
    ] = None,
) -> None:
    """Prepare a StatefulSet for an install, upgrade or rollback.

    With --release, this refuses changes that the running cluster cannot follow, creates the missing passwords, and
    issues or renews the certificates.

    If the StatefulSet has more than N replicas, this does what `kubernetes shrink` does, and then approves the shrink
    with the annotation logcluster.io/approved-shrink. Otherwise it does not need the cluster, but tries to cancel the
    decommissions of an abandoned shrink. There is no time limit unless you specify --timeout.
    """
    from logcluster.apps.kubernetes.api import KubernetesApi
    from logcluster.apps.kubernetes.release import Release
    from logcluster.apps.kubernetes.upgrade import Deployed, find_obstacles
    from logcluster.cli.kubernetes.prepare import inspect, parse_release, prepare_replicas, refuse
    from logcluster.cli.kubernetes.secrets import ensure_certificates, ensure_cluster_secret, ensure_passwords

    rate = throttle_rate(throttle)
    if not statefulset or create_secret == "":
        raise typer.BadParameter("--statefulset and --create-secret must not be empty")
    with _reporting_to_kubelet():
        api = KubernetesApi(os.environ, namespace, note)
        if release is None:
            planned, found = Release(), api.stateful_set(statefulset)
            deployed = Deployed(name=statefulset, sets={statefulset: found} if found else {})
        else:
            planned = parse_release(release)
            deployed = inspect(api, statefulset, planned, brokers)
        refuse(find_obstacles(planned, deployed, brokers=brokers, processes=processes))
        has_nodes = deployed.pod_spec is not None
        is_created = create_secret is not None and ensure_cluster_secret(api, create_secret, has_nodes=has_nodes)
        removed = await prepare_replicas(settings, api, statefulset, brokers, rate)
        # After the shrink, which may be refused, and which takes long.
        ensure_passwords(api, filter(None, (planned.admin_secret, *planned.password_secrets)))
        ensure_certificates(api, planned, datetime.fromtimestamp(SystemClock().now_ms() / 1000, UTC))
    facts = {"secret_created": is_created, "shrink_approved": removed is not None, "decommissioned": removed or []}
    text = "no pod has to leave" if removed is None else f"approved the shrink of {statefulset} to {brokers} replicas"
    done(settings, facts, text)


@command(app, "shrink", example="logcluster kubernetes shrink --brokers 3 --throttle 50MiB/s")
async def kubernetes_shrink(settings: Settings, brokers: BrokersOption, throttle: ThrottleOption = None) -> None:
    """Decommission the brokers of all pods with ordinal N or higher.

    A broker's ordinal is its ID modulo 1000. Nothing is changed if one of them is a voter, a remaining broker is down,
    or fewer pods would remain than a topic has replicas. The command does not use the Kubernetes API; lower the
    replicas of the StatefulSet after it succeeds. It can be repeated.

    There is no time limit unless you specify --timeout. The moves continue after it expires.
    """
    from logcluster.apps.kubernetes.shrink import ordinals_from
    from logcluster.cli.kubernetes.decommission import decommission_pods

    removed = await decommission_pods(settings, ordinals_from(brokers), throttle_rate(throttle))
    done(settings, {"decommissioned": removed}, f"no broker with ordinal {brokers} or higher remains")
