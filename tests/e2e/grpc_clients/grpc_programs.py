"""Builds the stubs in clients/ together with the examples that use them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.foreign.clients import BuildFailed, ForeignKind, Unavailable
from chaos.foreign.libraries import LIBRARIES, PACKAGES, QUICK_JVM

OFFLINE = re.compile(r"dial tcp|toolchain not available|Could not transfer artifact|ENOTFOUND|EAI_AGAIN")
GO_FLAGS = ("-buildvcs=false", "-trimpath", "-gcflags=all=-N -l -dwarf=false")
NPM_STEPS = (("ci", "--no-audit", "--no-fund", "--prefer-offline"), ("run", "build"))
FROM_SOURCE = {
    "go": ForeignKind(
        "grpc-go",
        lambda built: (f"{built}/examples/go/program",),
        tools=("go",),
        # With the flags of drivers/install, so that the dependencies are compiled once.
        steps=(("go", "-C", "examples/go", "build", *GO_FLAGS, "-o=program"),),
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
"""The builds that examples/README.md describes."""
REUSE_JARS = """
cp -R required/examples/orders/java/target/dependency examples/java/target && cd examples/java
javac -J-XX:TieredStopAtLevel=1 -cp 'target/*' -d classes src/main/java/example/*.java
jar -c -f target/example.jar -C classes .
"""
REUSE_TARBALL = "mkdir -p clients && tar -xzf required/package/*.tgz && mv package clients/typescript"
EXAMPLES = FROM_SOURCE | {
    "java": replace(
        FROM_SOURCE["java"], steps=(("sh", "-ec", REUSE_JARS),), folders=("examples/java",), requires=LIBRARIES["java"]
    ),
    "typescript": replace(
        FROM_SOURCE["typescript"],
        steps=(("sh", "-ec", REUSE_TARBALL), *(("npm", *step, "--prefix=examples/typescript") for step in NPM_STEPS)),
        folders=("examples/typescript",),
        requires=PACKAGES["typescript"],
    ),
}
"""The same programs, without compiling the stubs a second time."""


def built(kind: ForeignKind) -> Path:
    """Return the directory of a build. Skips without a toolchain or a registry, but not for a broken build."""
    try:
        return kind.build()
    except Unavailable as error:
        if isinstance(error, BuildFailed) and not OFFLINE.search(error.output):
            pytest.fail(error.output)
        pytest.skip(f"{kind.name} IS NOT TESTED: {error}")


def example(language: str) -> Sequence[str]:
    """Return the command of the example that uses the plain stubs."""
    return EXAMPLES[language].command(built(EXAMPLES[language]))


def packaged(language: str) -> Path:
    """Return a copy of proto/ and clients/LANGUAGE in which the package has been built, into package/."""
    return built(PACKAGES[language])
