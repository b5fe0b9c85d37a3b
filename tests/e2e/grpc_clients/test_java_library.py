"""The Java library's unit tests, compiler warnings and formatting."""

import subprocess

import pytest
from e2e_support import ROOT
from grpc_programs import built

from chaos.foreign.clients import ForeignKind
from chaos.foreign.libraries import DRIVERS, PACKAGES, QUICK_JVM, TOOLS

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
PROJECT = "tests/e2e/grpc_clients/java_library"
LIBRARY = "clients/java/src"
INSTALL = f"{DRIVERS}/install"
TESTS = ForeignKind(
    "tests-java",
    lambda _: (),
    TOOLS["java"],
    (("env", f"JDK_JAVA_OPTIONS={' '.join(QUICK_JVM)}", INSTALL, "java", "required/package", PROJECT),),
    folders=(INSTALL, PROJECT),
    requires=PACKAGES["java"],
)
FORMATTER = "google-java-format-*"


@pytest.fixture(scope="module")
def target():
    return built(TESTS) / PROJECT / "target"


@pytest.fixture(scope="module")
def class_path(target):
    """The formatter's jar contains another version of Guava."""
    jars = [jar for jar in target.glob("dependency/*") if not jar.match(FORMATTER)]
    return ":".join(map(str, [target / "classes", *jars]))


def sources(*folders):
    return [path for folder in folders for path in (ROOT / folder).rglob("*.java")]


def java(*arguments):
    done = subprocess.run(["java", *QUICK_JVM, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_unit_tests_pass(class_path):
    options = "--select-package=logcluster.test", "--fail-if-no-tests", "--disable-ansi-colors"
    vectors = f"-Dvectors={ROOT / 'clients/testdata/vectors.json'}"
    java(vectors, "-cp", class_path, "org.junit.platform.console.ConsoleLauncher", "execute", *options)


def test_the_library_compiles_without_warnings(class_path, tmp_path):
    options = "-Werror", "-Xlint:all", "-Xdoclint:all,-missing", "-proc:none"
    java("com.sun.tools.javac.Main", *options, "-cp", class_path, "-d", tmp_path, *sources(LIBRARY))


def test_sources_are_formatted(target):
    (formatter,) = target.glob(f"dependency/{FORMATTER}")
    files = sources(LIBRARY, PROJECT, f"{DRIVERS}/java", "examples/orders/java")
    java("-jar", formatter, "--dry-run", "--set-exit-if-changed", *files)
