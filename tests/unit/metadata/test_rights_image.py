"""Users, rules and quotas in the metadata: what records make of them, on the wire and in a snapshot."""

import pytest

from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.image_records import image_records
from logcluster.core.metadata.records import (
    AclRecord,
    BlockedCertificateRecord,
    FeatureLevelRecord,
    QuotaRecord,
    RemoveUserRecord,
    RightsRecord,
    TopicRecord,
    UserRecord,
)
from logcluster.model.ids import TopicId
from logcluster.model.invariants import InvariantViolation
from logcluster.model.rights import (
    Acl,
    AclOperation,
    PatternType,
    Permission,
    QuotaKey,
    ResourceType,
    ScramVerifier,
    User,
)
from logcluster.wire.records import decode_batch, encode_batch, snapshot_to_pb

VERIFIER = ScramVerifier(
    mechanism="SCRAM-SHA-256", salt=b"s" * 16, iterations=4096, stored_key=b"stored", server_key=b"server"
)
ALICE = User(name="alice", verifiers=(VERIFIER,), is_super=True, roles=("ops",), credentials_epoch=7)
READ = Acl("User:bob", "*", Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.PREFIXED, "billing.")
EVERY_KIND = [
    UserRecord(user=ALICE),
    UserRecord(user=User(name="bob")),
    RemoveUserRecord(name="bob"),
    AclRecord(acl=READ),
    AclRecord(acl=READ._replace(host="10.0.0.7"), is_removed=True),
    QuotaRecord(key=QuotaKey(user="alice", client_id=""), name="producer_byte_rate", value=1e6),
    QuotaRecord(key=QuotaKey(user=""), name="consumer_byte_rate", value=None),
    BlockedCertificateRecord(fingerprint="ab" * 32, expires_ms=9),
    BlockedCertificateRecord(fingerprint="cd" * 32, is_removed=True),
]


def image_of(*records):
    return EMPTY.apply([FeatureLevelRecord(feature_level=2), *records], offset=1, term=1)[0]


def test_every_record_survives_the_log():
    assert list(decode_batch(encode_batch(EVERY_KIND, feature_level=2))) == EVERY_KIND


def test_the_image_has_what_was_written_last_and_a_snapshot_gives_it_back():
    image = image_of(*EVERY_KIND)
    image.check()
    assert image.rights.users == {"alice": ALICE}
    assert list(image.rights.acls) == [READ]
    assert image.rights.quotas == {QuotaKey(user="alice", client_id=""): {"producer_byte_rate": 1e6}}
    assert image.rights.blocked_certificates == {"ab" * 32: 9}
    again = MetadataImage.from_snapshot(image_records(image), deleted_topic_ids=(), offset=1, term=1)
    assert again == image


def test_metadata_without_users_are_what_they_were_before_there_were_any():
    level = FeatureLevelRecord(feature_level=2)
    topic = TopicRecord(name="orders", topic_id=TopicId(b"orders-topic-id!"))
    plain, _ = EMPTY.apply([level, topic], offset=3, term=1)
    image = image_of(topic, *EVERY_KIND)
    records = [
        RemoveUserRecord(name="alice"),
        *(AclRecord(acl=acl, is_removed=True) for acl in image.rights.acls),
        *(
            QuotaRecord(key=key, name=name, value=None)
            for key, quotas in image.rights.quotas.items()
            for name in quotas
        ),
        *(BlockedCertificateRecord(fingerprint=name, is_removed=True) for name in image.rights.blocked_certificates),
    ]
    image, _ = image.apply(records, offset=3, term=1)
    assert image == plain
    assert snapshot_to_pb(image).SerializeToString(deterministic=True) == snapshot_to_pb(plain).SerializeToString(
        deterministic=True
    )
    assert not any(isinstance(record, RightsRecord) for record in image_records(plain))


def test_an_image_shares_its_rights_with_the_next_one_unless_they_change():
    image = image_of(UserRecord(user=ALICE))
    same, _ = image.apply([], offset=2, term=1)
    other, _ = image.apply([AclRecord(acl=READ)], offset=2, term=1)
    assert same.rights is image.rights
    assert other.rights is not image.rights
    assert not image.rights.acls


def test_a_cluster_is_open_until_it_has_a_user():
    assert image_of(AclRecord(acl=READ)).rights.is_open
    assert not image_of(UserRecord(user=ALICE)).rights.is_open


def test_somebody_may_always_change_the_rights():
    with pytest.raises(InvariantViolation, match="has a super user"):
        image_of(UserRecord(user=User(name="bob"))).check()


def test_what_verifies_a_password_is_not_shown():
    assert "stored" not in repr(ALICE).replace("stored_key", "")
    assert "b'" not in repr(ALICE)
