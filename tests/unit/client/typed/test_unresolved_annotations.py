"""An application's annotations may name types that it imports only under `TYPE_CHECKING`."""

import sys
from types import ModuleType

import pytest

from logcluster.apps.worker.loading import load_handler, load_hook, load_job_hook
from logcluster.codecs import codec_for, handler_types
from logcluster.model.errors import InvalidConfig
from logcluster.schemas import Avro, JsonSchema

SOURCE = """
import dataclasses, functools
import logcluster

@dataclasses.dataclass
class Order:
    id: int

@dataclasses.dataclass
class Broken:
    part: Missing

def untyped(job: Missing) -> Missing: ...
def dotted(job: missing.Delivery) -> None: ...
def optional(job: Missing | None) -> None: ...
def typed(job: logcluster.Delivery[Order], database: missing.Pool[Missing] = None) -> Missing: ...
def with_database(database: Missing, job: logcluster.Delivery[Order]) -> None: ...
def unknown_value(job: logcluster.Delivery[Missing]) -> None: ...
def unknown_record(job: Missing[Order]) -> None: ...
def two_arguments(job: Missing, database: Missing) -> None: ...
def start() -> Missing: ...
def around(job: Missing) -> Missing: yield

class Worker:
    async def __call__(self, job: logcluster.Delivery[Order]) -> Missing: ...

class Codec:
    def encode(self, value: Missing) -> bytes: return b"encoded"
    def decode(self, data: bytes) -> Missing: ...

instance, bound, decorated = Worker(), functools.partial(with_database, None), functools.cache(typed)
"""


@pytest.fixture(params=["from __future__ import annotations", ""], ids=["strings", "lazy"])
def tasks(request, monkeypatch):
    module = ModuleType("annotated_tasks")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.setattr(sys, "path", list(sys.path))
    exec(request.param + SOURCE, vars(module))
    return module


@pytest.mark.parametrize("name", ["untyped", "dotted", "optional"])
def test_a_handler_whose_record_class_is_not_imported_receives_bytes(tasks, name):
    assert handler_types(load_handler(f"annotated_tasks:{name}")) == (bytes | None, bytes)


@pytest.mark.parametrize("name", ["typed", "instance", "bound", "decorated"])
def test_only_the_annotation_of_the_record_is_evaluated(tasks, name):
    assert handler_types(load_handler(f"annotated_tasks:{name}")) == (tasks.Order, bytes)


@pytest.mark.parametrize("name", ["unknown_value", "unknown_record"])
def test_a_value_type_that_cannot_be_found_is_refused(tasks, name):
    with pytest.raises(InvalidConfig, match="cannot be evaluated: name 'Missing'"):
        handler_types(getattr(tasks, name))


def test_hooks_load_and_signatures_are_still_checked(tasks):
    assert load_hook("annotated_tasks:start") is tasks.start
    assert load_job_hook("annotated_tasks:around", tasks.typed).__wrapped__ is tasks.around
    with pytest.raises(InvalidConfig, match="cannot be called without arguments"):
        load_hook("annotated_tasks:untyped")
    with pytest.raises(InvalidConfig, match="cannot be called with one argument"):
        load_handler("annotated_tasks:two_arguments")


def test_the_annotations_of_a_codec_are_not_needed(tasks):
    assert codec_for(tasks.Codec()).encode(1) == b"encoded"


@pytest.mark.parametrize("codec_of", [codec_for, JsonSchema, Avro])
def test_a_field_type_that_cannot_be_found_is_refused(tasks, codec_of):
    with pytest.raises(InvalidConfig, match="Missing"):
        codec_of(tasks.Broken)
