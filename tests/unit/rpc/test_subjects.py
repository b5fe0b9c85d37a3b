"""Every spelling of a certificate's subject names the same principal, wherever principals are compared."""

import json
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from hypothesis import given, settings, strategies
from typer.testing import CliRunner

from logcluster.cli.app import app
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Question
from logcluster.core.rights.quotas import QuotaMeters
from logcluster.model.acl_filters import AclFilter
from logcluster.model.caller import Caller
from logcluster.model.principals import java_spelling, principal_key
from logcluster.model.rights import PRODUCER_BYTE_RATE, Acl, AclOperation, QuotaKey, ResourceType, User
from logcluster.rpc.certificates import Certificates

SUBJECT = "1.2.840.113549.1.9.1=a@b,CN=billing,O=Müller\\, Inc."
SPELLINGS = {
    "stored by 0.2.0": SUBJECT,
    "openssl": r"emailAddress=a@b,CN=billing,O=M\C3\BCller\, Inc.",
    "kafka": "1.2.840.113549.1.9.1=#1603614062,CN=billing,O=Müller\\, Inc.",
    "keytool": 'EMAILADDRESS=a@b, CN=billing, O="Müller, Inc."',
    "typed": r"e = a@b , OID.2.5.4.3=billing,o=Müller\2c Inc.",
}
spellings = pytest.mark.parametrize("spelling", SPELLINGS.values(), ids=SPELLINGS)
WRITE, TOPIC = AclOperation.WRITE, ResourceType.TOPIC
ROOT = {"root": User(name="root", is_super=True)}


@pytest.fixture(scope="module")
def certificate():
    parts = [
        (NameOID.ORGANIZATION_NAME, "Müller, Inc."),
        (NameOID.COMMON_NAME, "billing"),
        (NameOID.EMAIL_ADDRESS, "a@b"),
    ]
    name, key = x509.Name([x509.NameAttribute(*part) for part in parts]), ec.generate_private_key(ec.SECP256R1())
    validity = [datetime(year, 1, 1, tzinfo=UTC) for year in (2020, 2099)]
    return x509.CertificateBuilder(name, name, key.public_key(), 1, *validity).sign(key, hashes.SHA256())


def may_write(authorizer):
    return authorizer.decide(Question(SUBJECT, (), "::1", WRITE, TOPIC, "orders")).is_allowed


@spellings
def test_a_rule_applies_and_can_be_found_and_removed(spelling):
    allow, deny = Acl.allow("User:*", WRITE, TOPIC, "orders"), Acl.deny(f"User:{spelling}", WRITE, TOPIC, "orders")
    without, denying = (RightsImage(users=ROOT, acls=dict.fromkeys(acls)) for acls in ([allow], [allow, deny]))
    authorizer = Authorizer(denying)
    assert not may_write(authorizer)
    authorizer.follow(without)
    assert may_write(authorizer)
    authorizer.follow(denying)
    assert not may_write(authorizer)
    assert AclFilter(principal=f"User:{SUBJECT}").matches(deny)


@spellings
def test_a_user_entry_gives_its_roles_and_makes_a_super_user(spelling):
    acls = {Acl.allow("Role:seller", WRITE, TOPIC, "orders"): None}
    authorizer = Authorizer(RightsImage(users=ROOT, acls=acls))
    assert not may_write(authorizer)
    authorizer.follow(RightsImage(users=ROOT | {spelling: User(name=spelling, roles=("seller",))}, acls=acls))
    assert may_write(authorizer)
    assert not authorizer.may_do_all(SUBJECT)
    authorizer.follow(RightsImage(users={spelling: User(name=spelling, is_super=True)}))
    assert authorizer.may_do_all(SUBJECT)


@spellings
def test_a_quota_applies(spelling):
    meters = QuotaMeters()
    meters.change({QuotaKey(user=spelling): {PRODUCER_BYTE_RATE: 7}})
    assert meters.of(Caller(SUBJECT, "lane", "::1", ""), 0).produced.rate == 7


@pytest.mark.parametrize("order", [list, reversed])
def test_of_two_stored_spellings_the_quota_that_applied_before_still_does(order):
    meters, rates = QuotaMeters(), [(SUBJECT, 7), (SPELLINGS["openssl"], 8)]
    meters.change({QuotaKey(user=name): {PRODUCER_BYTE_RATE: rate} for name, rate in order(rates)})
    assert meters.of(Caller(SUBJECT, "lane", "::1", ""), 0).produced.rate == 7


@spellings
def test_a_node_subject_applies(spelling, certificate):
    holder = Certificates(node_subjects=[spelling]).holder_of(certificate.public_bytes(Encoding.DER))
    assert (holder.principal, holder.is_node) == (SUBJECT, True)


def test_attributes_of_one_component_have_no_order():
    assert principal_key("CN=a+UID=b,O=c") == principal_key("UID=b+CN=a,O=c")


def test_different_subjects_stay_different():
    names = ["CN=a,O=b", "O=b,CN=a", "CN=A,O=b", r"CN=a\,O=b", "CN=a+O=b", r"CN=a\ ,O=b", "CN=a,OU=b", "CN=a", "CN=#"]
    names += ["CN=#0c0162", r"CN=\#0c0162", "CN=#0c0262", "CN=a,", r"CN=\FF", "team=a", "TEAM=a", "alice", "Alice"]
    assert len(set(map(principal_key, names))) == len(names)


@settings(derandomize=True, max_examples=200, deadline=None)
@given(strategies.text(' #,+"\\=;<\0aAü41', min_size=1, max_size=100))
def test_no_value_is_read_as_another_one(value):
    subject = x509.Name([x509.NameAttribute(NameOID.TITLE, value), x509.NameAttribute(NameOID.LOCALITY_NAME, value)])
    escaped = "".join(f"\\{byte:02X}" for byte in value.encode())
    key = principal_key(subject.rfc4514_string())
    assert key == principal_key(f"l={escaped},title={escaped}") == principal_key(java_spelling(key))
    assert x509.Name.from_rfc4514_string(key) == subject


def test_the_command_prints_the_principal(certificate, tmp_path):
    path, config = tmp_path / "billing.crt", tmp_path / "node.toml"
    path.write_bytes(certificate.public_bytes(Encoding.PEM).decode().encode("utf-16"))
    config.write_text(
        f'[cluster]\nid = "c"\n[node]\nid = 0\n[quorum]\nvoters = ["0@127.0.0.1:7071"]\n[data]\ndir = "{tmp_path}"\n'
        "[security]\nprincipal_rules = ['RULE:^.*,CN=(.*?),.*$/$1/U']\n"
    )
    for options, principal in (([], SUBJECT), (["--config", str(config)], "BILLING")):
        shown = CliRunner().invoke(app, ["certificate", "principal", str(path), *options, "-o", "json"])
        assert json.loads(shown.stdout) == {
            "principal": f"User:{principal}",
            "subject": SUBJECT,
            "node": False,
            "fingerprint": certificate.fingerprint(hashes.SHA256()).hex(),
        }
    assert CliRunner().invoke(app, ["certificate", "principal", str(config)]).exit_code == 2
