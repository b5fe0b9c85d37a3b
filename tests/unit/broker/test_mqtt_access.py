"""Authorization of MQTT clients by ACLs on topic filters."""

from __future__ import annotations

import re
import shlex
import sys

import pytest

from logcluster.broker.requests import access as access_module
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.rights import RightsRequests
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Question
from logcluster.model.acl_filters import AclFilter
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import InvalidRequest, TopicAuthorizationFailed
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.model.rights import Acl, AclOperation, ResourceType, User
from logcluster.model.rights_checks import check_acl
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb
from logcluster.wire.rights_messages import filter_from_pb, filter_to_pb

READ, WRITE, ALL, MQTT = AclOperation.READ, AclOperation.WRITE, AclOperation.ALL, ResourceType.MQTT_TOPIC
PUBLISH, SUBSCRIBE, RECEIVE = Operation.PUBLISH_MQTT, Operation.SUBSCRIBE_MQTT, Operation.RECEIVE_MQTT
LAMP = Caller(principal="ann", listener="mqtt", address="10.0.0.7", client_id="lamp")


def allow(name: str, operation: AclOperation = ALL) -> Acl:
    return Acl.allow("User:*", operation, MQTT, name)


def deny(name: str) -> Acl:
    return Acl.deny("User:*", ALL, MQTT, name)


def image_of(*acls: Acl) -> RightsImage:
    return RightsImage(users={"root": User(name="root", is_super=True)}, acls=dict.fromkeys(acls))


def access_by(*acls: Acl) -> Access:
    image = image_of(*acls)
    return Access(rights=lambda: image)


def test_publishing_needs_write_and_subscribing_needs_read() -> None:
    access = access_by(allow("in/#", WRITE), allow("out/#", READ), Acl.allow("User:*", ALL, ResourceType.TOPIC, "*"))
    for name, expected in (("in/x", {PUBLISH}), ("out/x", {SUBSCRIBE, RECEIVE}), ("other", set())):
        assert {one for one in (PUBLISH, SUBSCRIBE, RECEIVE) if access.may(LAMP, one, name)} == expected
    assert not access_by(allow("*")).may(LAMP, Operation.READ_TOPIC, "mqtt")


def test_a_denied_subtree_is_left_out_of_a_wider_subscription() -> None:
    access = access_by(allow("#"), deny("secret/#"))
    assert access.may(LAMP, SUBSCRIBE, "#") and access.may(LAMP, RECEIVE, "public/x")
    assert not access.may(LAMP, SUBSCRIBE, "secret/+") and not access.may(LAMP, RECEIVE, "secret/x")


@pytest.mark.parametrize(
    ("denied", "shared", "is_allowed"),
    [
        ("sh/secret", "sh/#", False),
        ("sh/secret/#", "+/secret", False),
        ("+/${user}", "sh/+", False),
        ("sh/+/x", "sh/a/+", False),
        ("sh/secret", "sh/public/#", True),
        ("sh/${user}", "sh/bob", True),
        ("sh/a/b", "sh/+", True),
        ("$x/#", "#", True),
        ("+/a", "$x/#", True),
    ],
)
def test_a_member_of_a_shared_subscription_must_be_able_to_read_all_of_it(denied, shared, is_allowed) -> None:
    access = access_by(allow("*"), deny(denied))
    assert access.may(LAMP, SUBSCRIBE, shared)
    assert access.may(LAMP, Operation.SHARE_MQTT, shared) is is_allowed


def test_placeholders_stand_for_the_callers_own_names() -> None:
    access = access_by(allow("d/${user}/${client_id}/#"))
    assert access.may(LAMP, SUBSCRIBE, "d/ann/lamp/#")
    for name in ("d/bob/lamp/x", "d/ann/door/x", "d/ann/+/x", "d/${user}/${client_id}/x"):
        assert not access.may(LAMP, SUBSCRIBE, name)
    assert not access.may(LAMP._replace(client_id="door"), SUBSCRIBE, "d/ann/lamp/#")


@pytest.mark.parametrize(("field", "placeholder"), [("principal", "${user}"), ("client_id", "${client_id}")])
@pytest.mark.parametrize("value", ["+", "#", "a/b", "/", "$x", ""])
def test_an_odd_name_neither_widens_an_allow_nor_escapes_a_deny(field: str, placeholder: str, value: str) -> None:
    caller = LAMP._replace(**{field: value})  # type: ignore[arg-type]
    assert not access_by(allow(f"d/{placeholder}")).may(caller, SUBSCRIBE, f"d/{value}")
    denying = access_by(allow("*"), deny(f"d/{placeholder}"))
    assert not denying.may(caller, SUBSCRIBE, f"d/{value}")
    assert denying.may(caller, SUBSCRIBE, "elsewhere")


def test_a_revoked_mqtt_permission_is_not_remembered() -> None:
    image = image_of(allow("a/#"), allow("b"))
    access = Access(rights=lambda: image)
    access.check(LAMP, RECEIVE, "a/x")
    image = image_of(allow("b"))
    assert not access.may(LAMP, RECEIVE, "a/x")


def test_an_open_cluster_still_keeps_anonymous_devices_from_external_ports() -> None:
    stranger = LAMP._replace(principal=ANONYMOUS)
    assert Access().may(stranger, PUBLISH, "a")
    assert not Access().may(stranger._replace(is_external=True), PUBLISH, "a")
    with pytest.raises(TopicAuthorizationFailed, match="requires authentication"):
        Access(requires_authentication=True).check(stranger, PUBLISH, "a")


@pytest.mark.parametrize("name", ["a/b", "a/+/#", "it's a/$x", "$aws/x", "*", "a/${user}", "a/%u"])
def test_the_hint_of_an_mqtt_denial_grants_that_name_and_no_more(name: str) -> None:
    with pytest.raises(TopicAuthorizationFailed, match="lacks the read permission on MQTT topic") as denial:
        access_by().check(LAMP, SUBSCRIBE, name)
    add, check = map(shlex.split, re.findall("`(.*?)`", denial.value.hint))
    assert add[:-1] == ["logcluster", "acl", "add", "ann", "--operation", "read", "--mqtt-topic"]
    assert check[3:] == [*add[3:], "--client-id", "lamp"]
    if name in ("*", "a/${user}", "a/%u"):
        assert add[-1] == "NAME"
    else:
        check_acl(allow(add[-1]))
        access_by(allow(add[-1], READ)).check(LAMP, SUBSCRIBE, name)


@pytest.mark.parametrize(
    ("acl", "problem"),
    [
        (allow("a/#/b"), "before its last level"),
        (allow("a+/b"), "not a whole level"),
        (allow("a/x${user}"), "placeholder"),
        (allow("a/${name}"), "placeholder"),
        (allow("a/%c"), "placeholder"),
        (allow("$share/g/a"), "share"),
        (allow("a" * 1_025), "the limit is 1024"),
        (allow("a", AclOperation.DELETE), "does not apply to an MQTT topic"),
        (Acl.allow("User:*", READ, MQTT, "a/", prefixed=True), "cannot be a prefix"),
    ],
)
def test_an_mqtt_acl_that_would_not_work_as_it_reads_is_refused(acl: Acl, problem: str) -> None:
    with pytest.raises(InvalidRequest, match=problem):
        check_acl(acl)


@pytest.mark.parametrize("name", ["a/#/b", "$share/g/a", "a/${user}"])
def test_a_check_of_something_that_no_client_can_ask_for_is_refused(name: str) -> None:
    with pytest.raises(InvalidRequest):
        RightsRequests(lambda: EMPTY, access=Access()).explain(LAMP, READ, MQTT, name)


def test_a_client_that_does_not_know_mqtt_acls_does_not_select_them() -> None:
    assert not filter_from_pb(pb.AclFilter()).matches(allow("#"))
    assert filter_from_pb(pb.AclFilter(resource_type=pb.ACL_RESOURCE_TYPE_MQTT_TOPIC)).matches(allow("#"))
    assert filter_from_pb(filter_to_pb(AclFilter())).matches(allow("#"))
    assert not filter_from_pb(filter_to_pb(AclFilter(omits_mqtt=True))).matches(allow("#"))


@pytest.mark.parametrize("topic", [MQTT_SESSIONS_TOPIC, MQTT_RETAINED_TOPIC])
def test_an_acl_on_an_internal_mqtt_topic_does_not_allow_reading_it(topic: str) -> None:
    with pytest.raises(TopicAuthorizationFailed, match="contains records of all topics"):
        access_by(Acl.allow("User:*", READ, ResourceType.TOPIC, topic)).check(LAMP, Operation.READ_TOPIC, topic)


def test_an_mqtt_decision_takes_as_many_steps_with_ten_thousand_rules() -> None:
    def step_count(rule_count: int) -> int:
        authorizer = Authorizer(image_of(*(allow(f"site/{number}/+/${{user}}") for number in range(rule_count))))
        question = Question("ann", (), "::1", READ, MQTT, "site/3/x/ann")
        assert authorizer.decide(question).is_allowed
        events: list[str] = []
        profiler = sys.getprofile()
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            authorizer.decide(question)
        finally:
            sys.setprofile(profiler)
        return len(events)

    assert step_count(10_000) <= step_count(10) + 10  # a garbage collection may run finalizers


def test_mqtt_decisions_are_bounded_and_evict_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_module, "MQTT_DECISION_BYTES_MAX", 100_000)
    secured, opened = access_by(allow("#")), Access()
    secured.check(LAMP, Operation.CONNECT)
    for number in range(1_000):
        for access in (secured, opened):
            access.check(LAMP, PUBLISH, f"{number}/{'x' * 4_000}")
    assert 0 < len(secured._mqtt_decisions) <= 25
    assert (len(secured._decisions), len(opened._mqtt_decisions)) == (1, 1)


def test_decisions_about_filters_are_not_cached() -> None:
    access = access_by(allow("a/#"))
    for operation in (Operation.SUBSCRIBE_MQTT, Operation.SHARE_MQTT):
        assert [access.may(LAMP, operation, name) for name in ("a/+", "b/+")] == [True, False]
    assert not access._mqtt_decisions and not access._decisions
