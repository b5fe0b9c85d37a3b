"""The properties files and addresses that users of Kafka have."""

from __future__ import annotations

import traceback

import pytest
import trustme

from logcluster.apps.standby.kafka import open_kafka_source
from logcluster.apps.standby.kafka.properties import load_security, parse_properties
from logcluster.model.errors import InvalidConfig

SECRET = "s3cret"
SASL = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def load_text(text: str):
        (tmp_path / "client.properties").write_bytes(text.encode())
        return load_security(tmp_path / "client.properties")

    return load_text


def test_java_properties_are_parsed():
    text = "# a=1 \\\n! b=2\nc = 3\nd:4\ne 5\nf=x\\\n    y\ng=C:\\\\dir\\\\\nh=\\u00e9\ni=\n"
    assert parse_properties(text) == {"c": "3", "d": "4", "e": "5", "f": "xy", "g": "C:\\dir\\", "h": "é", "i": ""}


@pytest.mark.parametrize(
    ("lines", "password"),
    [
        ('sasl.jaas.config=a.PlainLoginModule required \\\r\n  username="ann" \\\r\n  password="p=;\'w";', "p=;'w"),
        ("sasl.jaas.config=a.PlainLoginModule required username='ann' password=plain;", "plain"),
        ('sasl.jaas.config=a.PlainLoginModule required username="ann" password="a\\\\"b";', 'a"b'),
        ("sasl.username=ann\nsasl.password=a\\b", "a\\b"),
    ],
)
def test_kafka_credentials_are_read_and_not_shown(load, lines, password):
    security = load(SASL + lines)
    assert (security.user, security.password) == ("ann", password)
    assert "password" not in repr(security)


def test_kafka_certificates_are_read_from_files_and_from_the_properties(load, tmp_path):
    authority = trustme.CA()
    pem = authority.cert_pem.bytes().decode()
    (tmp_path / "ca.pem").write_text(f"Alias name: é\n{pem}", encoding="utf-8")
    authority.issue_cert("client").private_key_and_cert_chain_pem.write_to_path(tmp_path / "client.pem")
    files = load("security.protocol=ssl\nssl.truststore.location=ca.pem\nssl.keystore.location=client.pem").tls
    continued = pem.strip().replace("\n", " \\\n")
    inline = load(
        f"security.protocol=SSL\nssl.endpoint.identification.algorithm=\nssl.truststore.certificates={continued}"
    ).tls
    assert len(files.get_ca_certs()) == 1 and files.get_ca_certs() == inline.get_ca_certs()
    assert (files.check_hostname, inline.check_hostname) == (True, False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"security.protocol={SECRET}", "must be one of PLAINTEXT"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=GSSAPI", "Kerberos and OAuth are not supported"),
        (f'{SASL}sasl.jaas.config=x required password="{SECRET}";', "no user name and password"),
        ("security.protocol=SSL\nssl.truststore.location=absent", "cannot read the trust store absent"),
        ("security.protocol=SSL\nssl.truststore.location=store.jks", "keytool -list -rfc -keystore store.jks"),
        ("security.protocol=SSL\nssl.keystore.location=store.jks", "keytool -importkeystore -srckeystore store.jks"),
        ("security.protocol=SSL\nssl.keystore.location=store.p12", "run `openssl pkcs12 -in store.p12"),
        (f"security.protocol=SSL\nssl.keystore.key={SECRET}", "move the key"),
        (f"security.protocol=SSL\nssl.keystore.location=bad.pem\nssl.key.password={SECRET}", "cannot load the private"),
        ("security.protocol=SSL\nssl.ca.location=bad.pem", "is damaged"),
    ],
)
def test_unusable_kafka_properties_are_explained_without_secrets(load, tmp_path, text, expected):
    (tmp_path / "store.jks").write_bytes(b"\xfe\xed\xfe\xed\0\0\0\2")
    (tmp_path / "store.p12").write_bytes(b"\x30\x82\x05")
    (tmp_path / "bad.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    with pytest.raises(InvalidConfig) as raised:
        load(text)
    shown = "".join(traceback.format_exception(raised.value))
    assert expected in shown and SECRET not in shown


@pytest.mark.parametrize("address", ["kafka://", "kafka://127.0.0.1", f"kafka://ann:{SECRET}@127.0.0.1:9"])
async def test_a_bad_kafka_address_is_refused_without_its_secret(address):
    with pytest.raises(InvalidConfig) as raised:
        await open_kafka_source(address).__aenter__()
    assert SECRET not in raised.value.message + raised.value.hint
