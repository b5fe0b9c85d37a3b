"""The error tree: numbers, flags, and what travels."""

from __future__ import annotations

import pickle
import traceback

import pytest

from logcluster.client.records import RecordsLost
from logcluster.model import (
    backup_errors,
    data_errors,
    errors,
    group_errors,
    move_errors,
    queue_errors,
    rights_errors,
    transaction_errors,
)
from logcluster.model.errors import ERRORS_BY_CODE, LogClusterError, NotEnoughReplicas, UnknownServerError
from logcluster.model.routing import errors as routing_errors
from logcluster.model.standby import errors as standby_errors
from logcluster.model.tiering import errors as tiering_errors


def concrete_errors() -> list[type[LogClusterError]]:
    """Those of the shared tree; clients and commands add their own below it."""
    shared = (
        errors,
        backup_errors,
        data_errors,
        group_errors,
        move_errors,
        queue_errors,
        routing_errors,
        rights_errors,
        standby_errors,
        tiering_errors,
        transaction_errors,
    )
    modules = {module.__name__ for module in shared}
    return [error for error in errors._concrete(LogClusterError) if error.__module__ in modules]


def test_numbers_are_unique() -> None:
    assert len({error.code for error in concrete_errors()}) == len(concrete_errors())
    assert {error.code for error in concrete_errors()} == set(ERRORS_BY_CODE)


def test_every_error_describes_itself() -> None:
    made = [error_type(partition=3) for error_type in concrete_errors()]
    wrong = [type(error).__name__ for error in made if len(str(error)) <= 10 or error.facts != {"partition": 3}]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("name", "definite"),
    [
        ("RequestTimedOut", False),
        ("Disconnected", False),
        ("NotEnoughReplicasAfterAppend", False),
        ("UnknownServerError", False),
        ("StorageFailure", False),
        ("NotEnoughReplicas", True),
        ("NotLeaderOrFollower", True),
        ("Overloaded", True),
        ("CorruptMessage", True),
    ],
)
def test_definite_is_said_only_of_what_was_certainly_not_applied(name: str, definite: bool) -> None:
    assert getattr(errors, name).definite is definite


def test_a_number_gives_the_error_back() -> None:
    error = errors.error_from_code(19, "too few", facts={"in_sync": "1"})
    assert isinstance(error, NotEnoughReplicas)
    assert (error.message, error.facts) == ("too few", {"in_sync": "1"})


def test_an_error_below_another_hides_nothing_of_it() -> None:
    assert type(errors.error_from_code(8, "down")) is errors.BrokerNotAvailable
    assert type(errors.error_from_code(1008, "untrusted")) is errors.TlsHandshakeFailed


def test_an_unknown_number_is_an_unknown_outcome() -> None:
    error = errors.error_from_code(4242, "?")
    assert isinstance(error, UnknownServerError)
    assert not error.definite


def test_an_error_survives_pickling() -> None:
    error = pickle.loads(pickle.dumps(NotEnoughReplicas("x", in_sync=1)))
    assert (type(error), error.message, error.facts) == (NotEnoughReplicas, "x", {"in_sync": 1})


@pytest.mark.parametrize("is_pickled", [False, True])
def test_a_traceback_shows_the_hint_once_and_the_text_stays_the_message(is_pickled: bool) -> None:
    errors: list[LogClusterError] = [
        NotEnoughReplicas("one of three is there", hint="start two"),
        RecordsLost("1 record lost", [NotEnoughReplicas("x", hint="")]),
        NotEnoughReplicas("one of three is there", hint=""),
    ]
    for error in errors:
        if is_pickled:
            error = pickle.loads(pickle.dumps(error))
        shown = "".join(traceback.format_exception(error))
        assert shown.count("next: ") == shown.count(f"next: {error.hint}\n") == (1 if error.hint else 0)
        assert str(error).startswith(error.message) and "next" not in str(error)
