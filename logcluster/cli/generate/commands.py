"""`logcluster generate`: writes configuration files for other tools."""

from __future__ import annotations

import shlex
import sysconfig
from collections.abc import Collection
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from logcluster import __version__
from logcluster.cli.command import CommandFailed, command, new_group
from logcluster.cli.global_options import Settings
from logcluster.cli.output import ask as ask_on_terminal, done, note

if TYPE_CHECKING:
    from logcluster.cli.generate.answers import Answers

app = new_group("Generate Kubernetes, Prometheus and Grafana files.")

ANSWERS_FILE: Final = "answers.json"
PATCH_KINDS: Final = (".yaml", ".yml", ".toml", ".env")
NEW: Final = "[default: yes, for a new overlay]"
QUESTIONS: Final = {
    "namespace": "Namespace",
    "brokers": "Brokers",
    "controllers": "Dedicated controllers (0: the first brokers are the voters)",
    "image": "Image, with a version or digest",
    "storage": "Storage per broker",
    "storage_class": "Storage class (empty: the cluster's default)",
    "cpu": "CPU request per broker",
    "memory": "Memory per broker",
    "external_domain": "Domain for external clients (empty: none)",
}
StableAddressesOption = Annotated[
    bool | None, typer.Option(help=f"Give each pod a Service, so that its address survives a restart. {NEW}")
]
ZonesOption = Annotated[
    bool | None, typer.Option(help=f"Use the machine's zone as the rack. It needs a ClusterRole. {NEW}")
]
ShrinkPolicyOption = Annotated[
    bool | None,
    typer.Option(
        help="Reject a scale-down that bypasses scale.sh, and pause an update while a pod is unready. "
        f"It needs Kubernetes 1.30. {NEW}"
    ),
]
RebalanceOption = Annotated[bool | None, typer.Option(help=f"Move replicas to brokers that join. {NEW}")]


@command(
    app,
    "k8s",
    example="logcluster generate k8s production --brokers 5 --storage 500Gi --image example.net/logcluster:VERSION\n"
    "kubectl create -f production/setup\n"
    "kubectl apply -k production",
)
def generate_k8s(  # noqa: PLR0913 - each is an option
    settings: Settings,
    directory: Annotated[
        Path, typer.Argument(metavar="DIRECTORY", help="Output directory. Created if it does not exist.")
    ],
    ask: Annotated[bool, typer.Option("--ask", help="Prompt for each value that is not given as an option.")] = False,
    namespace: Annotated[str | None, typer.Option(help="Kubernetes namespace. [default: logcluster]")] = None,
    cluster_id: Annotated[str | None, typer.Option(help="Cluster id. [default: the namespace]")] = None,
    brokers: Annotated[
        int | None, typer.Option(help="Number of broker pods. To lower it, also run scale.sh. [default: 3]")
    ] = None,
    controllers: Annotated[
        int | None,
        typer.Option(
            help=(
                "Number of dedicated controllers: 0, 1, 3 or 5. With 0, the first brokers are the voters. [default: 0]"
            )
        ),
    ] = None,
    image: Annotated[
        str | None, typer.Option(help="Container image, with a version tag or digest. [default: logcluster:VERSION]")
    ] = None,
    storage: Annotated[str | None, typer.Option(help="Volume size per broker. [default: 20Gi]")] = None,
    storage_class: Annotated[
        str | None, typer.Option(help="Storage class. [default: the Kubernetes cluster's default class]")
    ] = None,
    cpu: Annotated[str | None, typer.Option(help="CPU request per broker. [default: 500m]")] = None,
    memory: Annotated[str | None, typer.Option(help="Memory request and limit per broker. [default: 2Gi]")] = None,
    new_claim_template: Annotated[
        bool,
        typer.Option(
            "--new-claim-template",
            help="Accept a change of --storage or --storage-class. You must recreate the StatefulSet to apply it.",
        ),
    ] = False,
    brokers_per_pod: Annotated[
        int | None, typer.Option(help="Brokers in each pod, one per CPU core. It cannot be reduced later. [default: 1]")
    ] = None,
    is_open: Annotated[
        bool | None,
        typer.Option(
            "--open/--closed",
            help="An open cluster gets no administrator, and anyone has full access until it has users. "
            "[default: closed]",
        ),
    ] = None,
    cert_manager: Annotated[
        bool | None, typer.Option(help="Let cert-manager issue and renew the certificate. [default: no]")
    ] = None,
    tls_secret: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help="Use the certificate in your own Secret, which has tls.crt, tls.key and ca.crt."
        ),
    ] = None,
    external: Annotated[
        str | None,
        typer.Option(
            metavar="TYPE", help="Access for outside clients: loadbalancer, nodeport or none. [default: none]"
        ),
    ] = None,
    external_domain: Annotated[
        str | None,
        typer.Option(help="Advertise POD.DOMAIN to outside clients. Without --external, it implies loadbalancer."),
    ] = None,
    external_anonymous: Annotated[
        bool | None,
        typer.Option(help="Serve outside clients that have not authenticated. It needs --open. [default: no]"),
    ] = None,
    stable_addresses: StableAddressesOption = None,
    zones: ZonesOption = None,
    shrink_policy: ShrinkPolicyOption = None,
    rebalance: RebalanceOption = None,
) -> None:
    """Generate a kustomize overlay for Kubernetes.

    The overlay includes copies of its base, the components, `scale.sh` and `smoke.sh`. The options are saved in
    `answers.json`; when you run the command again, options that you omit keep their values.

    The directory `setup` has the namespace and the Secrets: the cluster secret, the password of the user `admin`, and
    a certificate from a new CA. Git ignores the credentials. Later runs keep them, and renew the certificate when half
    of its lifetime is over.

    Here, --tls and --no-tls decide whether the generated cluster uses TLS. A new overlay does.
    """
    given: dict[str, Any] = {
        "namespace": namespace, "cluster_id": cluster_id, "brokers": brokers, "brokers_per_pod": brokers_per_pod,
        "controllers": controllers, "image": image, "storage": storage, "storage_class": storage_class, "cpu": cpu,
        "memory": memory, "tls": settings.tls_option, "tls_secret": tls_secret, "external": external,
        "external_domain": external_domain, "external_anonymous": external_anonymous,
        "stable_addresses": stable_addresses, "zones": zones, "shrink_policy": shrink_policy, "rebalance": rebalance,
        "cert_manager": cert_manager, "access": {True: "open", False: "closed", None: None}[is_open],
    }  # fmt: skip
    given = {name: value for name, value in given.items() if value is not None}
    _write_overlay(settings, directory, given, ask=ask, has_new_claim_template=new_claim_template)


def _write_overlay(
    settings: Settings, directory: Path, given: dict[str, Any], *, ask: bool, has_new_claim_template: bool
) -> None:
    from logcluster.cli.generate import notices, overlay, setup
    from logcluster.cli.generate.answers import Answers
    from logcluster.cli.generate.templates import WATCH_FILE

    before = _saved_answers(directory)
    answers = before or Answers(image=f"logcluster:{__version__}")
    answers = answers.changed(given | (_asked(answers, given) if ask else {})).completed()
    answers.check()
    if before is not None:
        answers.check_follows(before, has_new_claim_template=has_new_claim_template)
    own = _own_directories(directory)
    listed = _listed(directory, "components") if before else ()
    overlay.check_components(answers, listed=listed, own=[Path(path).name for path in own])
    owned = [name for name in overlay.OWNED_BEFORE if (directory / name).exists()]
    manifests = overlay.overlay_files(answers, read_manifests(manifests_directory()), owned=owned)
    kept = {name: (directory / name).read_bytes() for name in setup.KEPT if (directory / name).exists()}
    certificate = manifests[overlay.CERTIFICATE_FILE]
    files = setup.setup_files(answers, before, kept, certificate=certificate, now=datetime.now(UTC))
    files |= {name: text for name, text in manifests.items() if not name.startswith(own)}
    has_new_policies = before is not None and WATCH_FILE in files and not (directory / WATCH_FILE).exists()
    # Last, so that an interrupted run is repeated in full.
    files[ANSWERS_FILE] = answers.to_json()
    write_files(directory, files, keep={"kustomization.yaml"} if before else set(), private=setup.PRIVATE)
    for name in overlay.SCRIPTS:
        (directory / name).chmod(0o755)
    if before is not None:
        for name in set(overlay.OPTIONAL_FILES) - set(files):
            (directory / name).unlink(missing_ok=True)
    done(
        settings,
        {"directory": str(directory), "files": sorted(files), "brokers": answers.brokers, "voters": answers.voters},
        f"wrote {len(files)} files to {directory}   (try: kubectl kustomize {directory})",
    )
    quoted = shlex.quote(str(directory))
    for text in (
        *(f"{path} was not generated, and is kept as it is" for path in own),
        *notices.for_setup(answers, before, quoted, written=files, kept=kept),
        *([notices.for_new_policies(quoted)] if has_new_policies else []),
        *notices.for_owned(answers, quoted, listed=_listed(directory, "resources")),
        *notices.for_options(answers, before, quoted),
    ):
        note(f"note: {text}")


def _saved_answers(directory: Path) -> Answers | None:
    from logcluster.cli.generate.answers import Answers
    from logcluster.cli.generate.overlay import patched_access

    if not (directory / ANSWERS_FILE).exists():
        return None
    saved = Answers.from_json((directory / ANSWERS_FILE).read_text(encoding="utf-8"))
    if saved.access:
        return saved
    paths = [path for path in directory.rglob("*") if path.suffix in PATCH_KINDS and path.is_file()]
    return replace(saved, access=patched_access(path.read_text(encoding="utf-8", errors="replace") for path in paths))


def _own_directories(directory: Path) -> tuple[str, ...]:
    """Return the components that the user wrote or copied."""
    from logcluster.cli.generate.templates import GENERATED

    return tuple(
        f"components/{path.parent.name}/"
        for path in sorted(directory.glob("components/*/kustomization.yaml"))
        if not path.read_bytes().startswith(GENERATED.encode())
    )


def _listed(directory: Path, field: str) -> list[str]:
    """Return the names of the components or resources in the top-level kustomization.

    Raises:
        CommandFailed: The file is invalid.
    """
    import yaml

    path = directory / "kustomization.yaml"
    try:
        return [Path(name).name for name in yaml.safe_load(path.read_bytes()).get(field) or ()]
    except FileNotFoundError:
        return []
    except (yaml.YAMLError, AttributeError, TypeError) as error:
        raise CommandFailed(f"{path} is not a valid kustomization: {error}", hint="correct it, or delete it") from error


@command(app, "monitoring", example="logcluster generate monitoring monitoring")
def generate_monitoring(
    settings: Settings,
    directory: Annotated[
        Path, typer.Argument(metavar="DIRECTORY", help="Output directory. Created if it does not exist.")
    ],
) -> None:
    """Generate Grafana dashboards and Prometheus alerts.

    Also writes an example Prometheus configuration.
    """
    files = {
        f"{part}/{name}": text
        for part, kind, marker in (
            ("grafana", ".json", "logcluster-cluster.json"),
            ("prometheus", ".yaml", "rules.yaml"),
        )
        for name, text in read_manifests(deploy_directory(part, marker), kinds={kind}).items()
    }
    write_files(directory, files, keep={"prometheus/prometheus.yaml"})
    done(
        settings,
        {"directory": str(directory), "files": sorted(files)},
        f"wrote {len(files)} files to {directory}   (import grafana/*.json; add prometheus/rules.yaml to rule_files)",
    )


def manifests_directory() -> Path:
    """The manifests of Kubernetes, as `deploy_directory`."""
    return deploy_directory("k8s", "base/kustomization.yaml")


def deploy_directory(name: str, marker: str) -> Path:
    """A part of `deploy` in the checkout, or where the package was installed with it.

    Args:
        marker: a file that is there when the part is.

    Raises:
        CommandFailed: neither is there.
    """
    candidates = [
        Path(__file__).resolve().parents[3] / "deploy" / name,
        Path(sysconfig.get_path("data")) / "share" / "logcluster" / name,
    ]
    for candidate in candidates:
        if (candidate / marker).exists():
            return candidate
    raise CommandFailed(
        f"the files for {name} are not installed", hint=f"expected in {' or '.join(map(str, candidates))}"
    )


def read_manifests(directory: Path, *, kinds: Collection[str] = (".yaml", ".toml", ".in", ".sh")) -> dict[str, str]:
    """Texts of all files below `directory` by relative path."""
    return {
        path.relative_to(directory).as_posix(): path.read_text(encoding="utf-8")
        for path in sorted(directory.rglob("*"))
        if path.suffix in kinds
    }


def write_files(
    directory: Path, files: dict[str, str], *, keep: set[str], private: Collection[str] = frozenset()
) -> None:
    """Write the files. Existing files in `keep` are preserved, because users may have edited them.

    Args:
        private: The files that only their owner may read.
    """
    from logcluster.runtime.files import write_whole

    for name, text in files.items():
        path = directory / name
        if name in keep and path.exists():
            continue
        path.parent.mkdir(parents=True, exist_ok=True)
        write_whole(path, text, is_private=name in private)


def _asked(answers: Answers, given: Collection[str]) -> dict[str, Any]:
    """Prompt for the values that no option gave, and return those that the user changed."""
    current = {name: getattr(answers, name) for name in QUESTIONS if name not in given}
    found = {name: ask_on_terminal(QUESTIONS[name], default=value, type=type(value)) for name, value in current.items()}
    return {name: value for name, value in found.items() if value != current[name]}
