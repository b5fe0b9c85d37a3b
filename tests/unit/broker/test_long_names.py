"""A name that a caller makes up is not kept, logged or echoed at its full length."""

import gc
import logging
import tracemalloc

import pytest

from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import REFUSED, AuditRecord, Refusals, log_change
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.caller import NOBODY
from logcluster.model.errors import TopicAuthorizationFailed, UnknownTopicOrPartition
from logcluster.model.hashing import murmur2, partition_of
from logcluster.model.rights import User
from logcluster.protocols.kafka.errors import error_fields
from logcluster.runtime.clock import SystemClock

LONG = "x" * 40_000
WITH_USERS = RightsImage(users={"root": User(name="root", is_super=True)})


def kept_bytes(use):
    """What stays allocated after 50 long names were used."""
    tracemalloc.start()
    try:
        for number in range(50):
            use(f"{number}{LONG}")
        gc.collect(0)
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("rights", [WITH_USERS, RightsImage()], ids=["refused", "allowed"])
def test_decisions_about_long_names_are_not_kept(rights):
    access = Access(rights=lambda: rights)
    assert kept_bytes(lambda name: access.may(NOBODY, Operation.READ_TOPIC, name)) < 10 * len(LONG)


def test_the_shards_of_long_keys_are_not_kept():
    key = LONG[:300]
    assert partition_of(key, 50) == (murmur2(key.encode()) & 0x7FFFFFFF) % 50
    assert kept_bytes(lambda name: partition_of(name[:2_000], 50)) < 20_000


def test_a_refusal_shows_the_beginning_of_the_name_and_its_length(caplog):
    access = Access(rights=lambda: WITH_USERS, on_refused=Refusals(SystemClock()).note)
    with pytest.raises(TopicAuthorizationFailed) as refusal:
        access.check(NOBODY, Operation.DELETE_TOPIC, LONG)
    for text in (refusal.value.message, caplog.records[-1].getMessage()):
        assert len(text) < 600
        assert "xxx" in text
        assert "40,000 characters" in text


def test_no_error_text_has_a_long_name_whole():
    message = error_fields(UnknownTopicOrPartition(f"topic {LONG} does not exist"))["error_message"]
    assert len(message) < 9_000
    assert message.endswith("does not exist")


def test_the_audit_of_a_refused_change_is_short(caplog):
    caplog.set_level(logging.INFO, logger="logcluster")
    log_change(NOBODY, AuditRecord("create_topic", [LONG, *["t"] * 50_000], {"config": {LONG: LONG}}), REFUSED, LONG)
    line = caplog.records[-1].getMessage()
    assert len(line) < 20_000
    assert "49,901 more" in line
