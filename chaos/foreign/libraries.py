"""Builds the packages of the Go, TypeScript and Java libraries, and the drivers and examples that install them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Final

from chaos.foreign.clients import ForeignKind

DRIVERS: Final = "tests/e2e/grpc_clients/drivers"
QUICK_JVM: Final = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
TOOLS: Final = MappingProxyType({"go": ("go",), "typescript": ("node", "npm"), "java": ("java", "javac", "mvn")})
_ENV: Final = ("env", f"JDK_JAVA_OPTIONS={' '.join(QUICK_JVM)}")


def _projects(language: str) -> tuple[str, str]:
    return f"{DRIVERS}/{language}", f"examples/orders/{language}"


def command(language: str, program: str, built: Path) -> Sequence[str]:
    """Return the command of `driver`, `produce` or `consume` in the build of `LIBRARIES[language]`."""
    driver, examples = _projects(language)
    project = built / (driver if program == "driver" else examples)
    return {
        "go": (f"{project}/build/{program}",),
        "typescript": ("node", f"{project}/dist/{program}.js"),
        "java": ("java", *QUICK_JVM, "-cp", f"{project}/target/classes:{project}/target/dependency/*", program.title()),
    }[language]


def _package(language: str) -> ForeignKind:
    step = (*_ENV, "sh", "-c", f'clients/{language}/package "$PWD/package"')
    return ForeignKind(
        f"package-{language}", lambda _: (), TOOLS[language], (step,), folders=("proto", f"clients/{language}")
    )


def _library(language: str) -> ForeignKind:
    install = f"{DRIVERS}/install"
    return ForeignKind(
        f"library-{language}",
        partial(command, language, "driver"),
        TOOLS[language],
        ((*_ENV, install, language, "required/package", *_projects(language)),),
        folders=(install, *_projects(language)),
        requires=PACKAGES[language],
    )


PACKAGES: Final = MappingProxyType({language: _package(language) for language in TOOLS})
LIBRARIES: Final = MappingProxyType({language: _library(language) for language in TOOLS})
