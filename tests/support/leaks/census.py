"""Counts what is reachable from some objects, and finds what grows from one count to the next.

The garbage collector does not track numbers and bytes, so a count of objects misses a dict of numbers that grows. A
census therefore also adds up the lengths of containers, under the attribute that holds them.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
import weakref
from array import array
from collections import Counter, deque
from dataclasses import dataclass, field
from functools import cache
from itertools import pairwise
from types import CodeType, FrameType, FunctionType, MemberDescriptorType, ModuleType

SCALARS = (int, float, str, bytes, type(None))
SEQUENCES = (list, tuple, set, frozenset, deque)
SIZED = (dict, *SEQUENCES, str, bytes, bytearray, array)
SHARED = (
    type,
    ModuleType,
    CodeType,
    FrameType,
    weakref.ref,
    weakref.WeakSet,
    logging.Logger,
    asyncio.AbstractEventLoop,
)
"""These lead to the whole interpreter, or keep nothing alive."""
LRU_CACHE = type(cache(len))


@dataclass
class Census:
    """`counts` has `objects of TYPE` and `length of CLASS.ATTRIBUTE`. `size_bytes` has the deep size by attribute."""

    counts: Counter = field(default_factory=Counter)
    size_bytes: Counter = field(default_factory=Counter)


def take_census(roots, *, is_foreign=lambda kind: False, without=()):
    """Visit all that the named `roots` refer to, except through foreign types and the objects in `without`."""
    census, is_outside = Census(), cache(lambda kind: issubclass(kind, SHARED) or is_foreign(kind))
    skipped, seen, measured, waiting = set(map(id, without)), set(), set(), deque(roots.items())
    while waiting:
        path, value = waiting.popleft()
        kind = type(value)
        if (id(value) in seen and not _is_container(kind)) or id(value) in skipped or is_outside(kind):
            continue
        # A shared container counts for each of its holders, or the order of the visit would move it between them.
        if issubclass(kind, SIZED) and (path, id(value)) not in measured:
            measured.add((path, id(value)))
            census.counts[f"length of {path}"] += len(value)
        if id(value) in seen:
            continue
        seen.add(id(value))
        census.size_bytes[path] += sys.getsizeof(value)
        if not issubclass(kind, SCALARS):
            if kind is not dict and kind not in SEQUENCES:  # whatever holds more of these grows, and has a better name
                census.counts[_objects_of(kind)] += 1
            waiting.extend(_references(path, value))
    return census


def module_state(*, is_foreign=lambda name: False):
    """Return the variables of the product's modules and classes, as roots."""
    roots = {}
    for name, module in list(sys.modules.items()):
        if name.startswith("logcluster.") and not is_foreign(name):
            for variable, value in vars(module).items():
                if isinstance(value, type) and value.__module__ == name:
                    roots |= {f"{name}.{variable}.{key}": member for key, member in vars(value).items()}
                elif not variable.startswith("__"):
                    roots[f"{name}.{variable}"] = value
    return roots


def live_objects():
    """Count the objects of the whole process that the garbage collector tracks, whoever holds them."""
    gc.collect()
    return Counter({f"live {_objects_of(kind)}": count for kind, count in Counter(map(type, gc.get_objects())).items()})


def assert_flat(counts, *, rounds, variation=lambda name: 0):
    lines = growth(counts, rounds=rounds, variation=variation)
    assert not lines, f"these grow, counted every {rounds} rounds:\n" + "\n".join(lines)


def growth(counts, *, rounds, variation=lambda name: 0):
    """Return a line for each count that grew in every interval between `counts`. An interval has `rounds` rounds.

    A leak adds at least one in each round, and half of that is reported, but never a single one. `variation` returns
    by how much a count depends on the moment, as the size of a log does between two compactions.
    """
    assert len(counts) >= 3, "one interval cannot tell growth from a single step"
    lines = []
    for name in sorted(counts[-1]):
        series = [count.get(name, 0) for count in counts]
        least = min(later - earlier for earlier, later in pairwise(series))
        if least >= max(2, rounds / 2) and series[-1] - series[0] > variation(name):
            lines.append(f"{name}: {' -> '.join(map(str, series))}")
    return lines


@cache
def _is_container(kind):
    return issubclass(kind, SIZED) and not issubclass(kind, SCALARS)


@cache
def _objects_of(kind):
    return f"objects of {kind.__module__}.{kind.__qualname__}"


@cache
def _fields(kind):
    members = [item for base in kind.__mro__ for item in vars(base).items()]
    return [(f"{kind.__name__}.{name}", one) for name, one in members if isinstance(one, MemberDescriptorType)]


def _references(path, value):
    kind = type(value)
    if kind is FunctionType:  # not its globals
        return [(f"{value.__qualname__}.<closure>", one) for one in (value.__closure__, value.__defaults__)]
    if kind is LRU_CACHE and value.cache_info().maxsize is not None:
        return []
    named = []
    for name, member in _fields(kind):
        try:
            named.append((name, member.__get__(value)))
        except AttributeError:
            continue
    attributes = getattr(value, "__dict__", None) if kind.__dictoffset__ else None
    if isinstance(attributes, dict):
        named += [(f"{kind.__name__}.{name}", one) for name, one in attributes.items()]
    if issubclass(kind, dict):  # the collector skips keys that are strings
        rest = [*dict.keys(value), *dict.values(value)]
    else:
        rest = [one for one in gc.get_referents(value) if one is not attributes]
    if asyncio.iscoroutine(value):
        path = f"{getattr(value, '__qualname__', kind.__name__)}.<locals>"
    inner = path if path.endswith("[][][]") else f"{path}[]"
    return named + [(inner, one) for one in rest]
