"""Runs a target on one input after the other: led by coverage where atheris is installed, else by chance alone."""

from __future__ import annotations

import hashlib
import random
import resource
import signal
import sys
import time
import traceback
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import Final

from chaos.fuzz.target import Target

INPUT_SIZE_BYTES_MAX: Final = 1 << 17
TIME_MAX_S: Final = 5
"""For one input; most take less than a millisecond."""
MEMORY_MAX_MIB: Final = 1_024
"""For the process with atheris; without, by how much one input may let it grow."""
ALLOCATION_MAX_MIB: Final = 32
_EDITS_MAX: Final = 4
_NUMBERS: Final = (0, 1, 0x7F, 0x80, 0xFF)


class TooSlow(Exception):
    """An input has taken longer than any may."""


def write_corpus(target: Target, folder: Path) -> None:
    """Put the seeds beside what earlier runs have kept there."""
    folder.mkdir(parents=True, exist_ok=True)
    for seed in target.seeds():
        (folder / hashlib.sha1(seed, usedforsecurity=False).hexdigest()).write_bytes(seed)


def run_guided(target: Target, corpus: Path, findings: Path, *, seconds: int, seed: int) -> None:
    """Let libFuzzer look for input that reaches new code; ends the process, with status 0 if nothing was found."""
    import atheris

    findings.mkdir(parents=True, exist_ok=True)
    options = {
        "max_total_time": seconds,
        "seed": seed,
        "max_len": INPUT_SIZE_BYTES_MAX,
        "timeout": TIME_MAX_S,
        "rss_limit_mb": MEMORY_MAX_MIB,
        "malloc_limit_mb": ALLOCATION_MAX_MIB,
        "artifact_prefix": f"{findings}/{target.name}-",
        "print_final_stats": 1,
    }
    atheris.Setup([sys.argv[0], *(f"-{name}={value}" for name, value in options.items()), str(corpus)], target.run)
    atheris.Fuzz()


def run_by_chance(target: Target, corpus: Path, findings: Path, *, seconds: int, seed: int) -> bool:
    """Change known input at random; returns whether nothing was found."""
    chance = random.Random(seed)
    known = [path.read_bytes() for path in sorted(corpus.iterdir())]
    end = time.monotonic() + seconds
    count = 0
    while time.monotonic() < end:
        data = mutated(chance, known)
        count += 1
        if not run_once(target, data):
            findings.mkdir(parents=True, exist_ok=True)
            path = findings / f"{target.name}-{hashlib.sha1(data, usedforsecurity=False).hexdigest()}"
            path.write_bytes(data)
            print(
                f"input {count:,} failed; to reproduce: python -m chaos.fuzz {target.name} --input {path}",
                file=sys.stderr,
            )
            return False
    print(f"{target.name}: nothing found with {count:,} inputs", file=sys.stderr)
    return True


def run_once(target: Target, data: bytes) -> bool:
    """Run one input, and print what is wrong with it; returns whether nothing is."""

    def stop(_number: int, _frame: FrameType | None) -> None:
        raise TooSlow(f"the input took more than {TIME_MAX_S} s")

    before_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    signal.signal(signal.SIGALRM, stop)
    signal.alarm(TIME_MAX_S)
    try:
        target.run(data)
    except Exception:  # noqa: BLE001 - whatever it is, it is the finding
        traceback.print_exc()
        return False
    finally:
        signal.alarm(0)
    grown_mib = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before_kib) // 1_024
    if grown_mib > MEMORY_MAX_MIB:
        print(f"the input used {grown_mib:,} MiB", file=sys.stderr)
    return grown_mib <= MEMORY_MAX_MIB


def mutated(chance: random.Random, known: Sequence[bytes]) -> bytes:
    """A known input with a few changes."""
    data = bytearray(chance.choice(known))
    for _ in range(chance.randint(1, _EDITS_MAX)):
        start = chance.randint(0, len(data))
        end = min(start + chance.choice((0, 1, 1, 2, 4, 16)), len(data))
        match chance.randrange(4):
            case 0:
                data[start:end] = chance.randbytes(end - start)
            case 1:
                data[start:end] = bytes([chance.choice(_NUMBERS)]) * (end - start)
            case 2:
                data[start:end] = chance.randbytes(chance.choice((0, 1, 4)))
            case _:
                other = chance.choice(known)
                cut = chance.randint(0, len(other))
                data[start:end] = other[cut : cut + chance.randint(0, 64)]
    return bytes(data[:INPUT_SIZE_BYTES_MAX])
