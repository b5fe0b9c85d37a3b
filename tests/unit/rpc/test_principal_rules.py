"""What subjects of certificates are called."""

from __future__ import annotations

import pytest

from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.model.errors import InvalidConfig

BILLING = "CN=billing,OU=Payments,O=Example"


@pytest.mark.parametrize(
    ("rules", "name"),
    [
        ((), BILLING),
        (("CN=([^,]+),.*/$1",), "billing"),
        (("CN=([^,]+),OU=([^,]+),.*/$2-$1",), "Payments-billing"),
        (("CN=bill/short", ".*OU=Payments.*/payments", "CN=([^,]+).*/$1"), "payments"),
        (("CN=orders,.*/orders",), BILLING),
        (("CN=(nobody)?.*/$1", "CN=([^,]+).*/$1"), "billing"),
        (("CN=([^,]+),OU=(?:Pay/ments|Payments),.*/$1",), "billing"),
    ],
    ids=["none", "group", "groups", "the first that fits", "none fits", "an empty name is none", "slash in a pattern"],
)
def test_the_first_rule_that_fits_the_whole_subject_names_it(rules, name):
    assert PrincipalRules(rules).name_of(BILLING) == name


@pytest.mark.parametrize(
    ("rule", "told"),
    [
        ("billing", "must have the form PATTERN/NAME"),
        ("/billing", "must have the form PATTERN/NAME"),
        ("CN=.*/", "must have the form PATTERN/NAME"),
        ("CN=(.*/x", "not a valid regular expression"),
        ("CN=(.*)/$2", r"refers to group \$2, but its pattern has only 1"),
    ],
)
def test_what_is_no_rule_is_refused_and_named(rule, told):
    with pytest.raises(InvalidConfig, match=told) as caught:
        PrincipalRules(["CN=a/b", rule])
    assert repr(rule) in caught.value.message


@pytest.mark.parametrize(
    ("rule", "name"),
    [
        ("RULE:^CN=(.*?),OU=.*$/$1/", "Billing"),
        ("RULE:^CN=(.*?),OU=.*$/$1", "Billing"),
        ("RULE:^CN=(.*?),OU=.*$/$1/L", "billing"),
        ("^CN=(.*?),OU=.*$/$1/U", "BILLING"),
        (r"RULE:^CN=(.*?),OU=(.*)\/(.*?),.*$/$1\/$3@$2/L", "billing/eu@pay"),
        ("RULE:^CN=(other),.*$/$1/,\n RULE:^.*,O=(.*)$/$1/U, DEFAULT", "EXAMPLE"),
        ("DEFAULT, RULE:^CN=(.*?),.*$/$1/", "CN=Billing,OU=Pay/EU,O=Example"),
        ("CN=Billing,OU=Pay/EU.*/L", "L"),
    ],
)
def test_rules_in_the_syntax_of_kafka(rule, name):
    assert PrincipalRules([rule]).name_of("CN=Billing,OU=Pay/EU,O=Example") == name


def test_a_rule_of_kafka_matches_the_subject_as_java_writes_it():
    rules = PrincipalRules([r"RULE:^1\.2\.840\.113549\.1\.9\.1=#1603614062,CN=(.*)$/$1/"])
    assert rules.name_of("1.2.840.113549.1.9.1=a@b,CN=billing") == "billing"


@pytest.mark.parametrize(
    "rule",
    [
        "RULE:^CN=(.*?)",
        "RULE:^CN=(.*)$/$1/X",
        "^CN=(.*)$/$1/X",
        "RULE:^CN=(.*)$/${name}/",
        "RULE:^CN=(.*)$/$1,DEFAULT",
        "RULE:^CN=(.*)$/$1/,nonsense",
        r"RULE:^CN=(\p{Alpha}+)$/$1/",
        "RULE:^CN=([a-z&&[^b]]+)$/$1/",
        "RULE:[1:$1@$0](.*@EXAMPLE.COM)s/@.*//",
    ],
)
def test_a_rule_of_kafka_that_would_not_work_is_refused(rule):
    with pytest.raises(InvalidConfig, match="principal_rules"):
        PrincipalRules([rule])
