"""`logcluster generate`: writes configuration files for other tools."""

from __future__ import annotations

import sysconfig
from collections.abc import Collection
from dataclasses import fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from logcluster import __version__
from logcluster.cli.command import CommandFailed, Settings, command, new_group
from logcluster.cli.output import ask as ask_on_terminal, done

if TYPE_CHECKING:
    from logcluster.cli.generate.overlay import Answers

app = new_group("Generate Kubernetes, Prometheus and Grafana files.")

ANSWERS_FILE: Final = "answers.json"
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


@command(
    app,
    "k8s",
    example="logcluster generate k8s production --brokers 5 --storage 500Gi --image example.net/logcluster:VERSION\n"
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
        int | None, typer.Option(help="Number of brokers. It cannot be reduced later. [default: 3]")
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
    external_domain: Annotated[
        str | None, typer.Option(help="Expose each broker through a load balancer named POD.DOMAIN. [default: none]")
    ] = None,
) -> None:
    """Generate a kustomize overlay for Kubernetes.

    The overlay includes a copy of its base. The options are saved in `answers.json`; when you run the command again,
    options that you omit keep their values.
    """
    from logcluster.cli.generate.overlay import SECRET_FILE, Answers, overlay_files
    from logcluster.rpc.cluster_secret import new_secret

    given: dict[str, Any] = {
        "namespace": namespace,
        "cluster_id": cluster_id,
        "brokers": brokers,
        "controllers": controllers,
        "image": image,
        "storage": storage,
        "storage_class": storage_class,
        "cpu": cpu,
        "memory": memory,
        "external_domain": external_domain,
    }
    kept = directory / ANSWERS_FILE
    before = Answers.from_json(kept.read_text(encoding="utf-8")) if kept.exists() else None
    answers = before or Answers(image=f"logcluster:{__version__}")
    answers = replace(answers, **{name: value for name, value in given.items() if value is not None})
    if ask:
        answers = _asked(answers, {name for name, value in given.items() if value is not None})
    answers = answers.completed()
    answers.check()
    if before is not None:
        answers.check_follows(before)
    # A running cluster gets its secret in two steps, and keeps it.
    secret = new_secret() if before is None else ""
    files = overlay_files(answers, read_manifests(manifests_directory()), secret=secret)
    write_files(directory, files, keep={"kustomization.yaml"} if before is not None else set(), private={SECRET_FILE})
    done(
        settings,
        {"directory": str(directory), "files": sorted(files), "brokers": answers.brokers, "voters": answers.voters},
        f"wrote {len(files)} files to {directory}   (try: kubectl kustomize {directory})",
    )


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


def read_manifests(directory: Path, *, kinds: Collection[str] = (".yaml", ".toml")) -> dict[str, str]:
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


def _asked(answers: Answers, given: set[str]) -> Answers:
    """Answers from the terminal; what an option gave is not asked for."""
    types = {field.name: type(getattr(answers, field.name)) for field in fields(answers)}
    found = {
        name: ask_on_terminal(question, default=getattr(answers, name), type=types[name])
        for name, question in QUESTIONS.items()
        if name not in given
    }
    return replace(answers, **found)
