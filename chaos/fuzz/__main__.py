"""`python -m chaos.fuzz TARGET`: search for input that a parser neither accepts nor rejects cleanly."""

from __future__ import annotations

import argparse
import logging
import sys
from contextlib import nullcontext
from importlib.util import find_spec
from pathlib import Path

CORPUS = Path("fuzz-corpus")
FINDINGS = Path("fuzz-findings")


def main() -> int:
    """Returns the exit status: 0 when nothing was found."""
    parser = argparse.ArgumentParser(prog="python -m chaos.fuzz", description=__doc__)
    parser.add_argument("target", nargs="?", help="target to fuzz; omit it to list all targets")
    parser.add_argument("--seconds", type=int, default=60, help="duration of the search (default: 60)")
    parser.add_argument("--seed", type=int, default=1, help="random seed (default: 1)")
    parser.add_argument("--input", type=Path, help="run only this input file, saved by an earlier run")
    asked = parser.parse_args()
    if asked.seconds < 1 or asked.seed < 1:
        parser.error("--seconds and --seed must be at least 1")
    is_guided = asked.target is not None and asked.input is None and find_spec("atheris") is not None
    if is_guided:
        import atheris

        watching = atheris.instrument_imports(include=["logcluster"])
    else:
        watching = nullcontext()
    with watching:  # atheris follows only what is imported here
        from chaos.fuzz import engine
        from chaos.fuzz.targets import TARGETS
    if asked.target is None:
        print("\n".join(f"{target.name:<16}{target.about}" for target in TARGETS.values()))
        return 0
    if asked.target not in TARGETS:
        parser.error(f"unknown target {asked.target!r}; choose from {', '.join(TARGETS)}")
    target = TARGETS[asked.target]
    logging.disable()  # every refusal is logged
    if asked.input is not None:
        try:
            data = asked.input.read_bytes()
        except OSError as error:
            parser.error(f"cannot read {asked.input}: {error.strerror}")
        return 0 if engine.run_once(target, data) else 1
    corpus = CORPUS / target.name
    engine.write_corpus(target, corpus)
    if is_guided:
        engine.run_guided(target, corpus, FINDINGS, seconds=asked.seconds, seed=asked.seed)
        return 0
    print("atheris is not installed: inputs are mutated randomly, without coverage guidance", file=sys.stderr)
    return 0 if engine.run_by_chance(target, corpus, FINDINGS, seconds=asked.seconds, seed=asked.seed) else 1


if __name__ == "__main__":
    sys.exit(main())
