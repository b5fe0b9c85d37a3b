"""Builds the stubs in clients/ together with the examples that use them."""

from __future__ import annotations

import re
from collections.abc import Sequence

import pytest

from chaos.foreign.clients import BuildFailed, ForeignKind, Unavailable

OFFLINE = re.compile(r"dial tcp|toolchain not available|Could not transfer artifact|ENOTFOUND|EAI_AGAIN")
QUICK_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
NPM_STEPS = (("ci", "--no-audit", "--no-fund", "--prefer-offline"), ("run", "build"))
EXAMPLES = {
    "go": ForeignKind(
        "grpc-go",
        lambda built: (f"{built}/examples/go/program",),
        tools=("go",),
        # Optimization would only prolong the build.
        steps=(
            ("go", "-C", "examples/go", "build", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-o=program"),
        ),
        folders=("clients/go", "examples/go"),
    ),
    "java": ForeignKind(
        "grpc-java",
        lambda built: ("java", *QUICK_JVM, "-cp", f"{built}/examples/java/target/*", "example.Main"),
        tools=("java", "javac", "javap", "mvn"),
        steps=(
            (
                "env",
                f"JDK_JAVA_OPTIONS={' '.join(QUICK_JVM)}",
                "mvn",
                "-q",
                "-B",
                "-f",
                "examples/java/with-stubs.xml",
                "package",
            ),
        ),
        folders=("proto", "clients/java", "examples/java"),
    ),
    "typescript": ForeignKind(
        "grpc-typescript",
        lambda built: ("node", f"{built}/examples/typescript/dist/main.js"),
        tools=("node", "npm"),
        steps=tuple(
            ("npm", *step, f"--prefix={top}/typescript") for top in ("clients", "examples") for step in NPM_STEPS
        ),
        folders=("proto", "clients/typescript", "examples/typescript"),
    ),
}


def example(language: str) -> Sequence[str]:
    """Return the command of an example. Skips without a toolchain or a registry, but not for a broken build."""
    try:
        return EXAMPLES[language].make()
    except Unavailable as error:
        if isinstance(error, BuildFailed) and not OFFLINE.search(error.output):
            pytest.fail(error.output)
        pytest.skip(f"THE STUBS FOR {language} ARE NOT TESTED: {error}")
