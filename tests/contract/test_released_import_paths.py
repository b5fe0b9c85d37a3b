"""Programs import result types from the modules that defined them in a release; those imports keep working."""

import importlib

import pytest

RELEASED = {
    "admin": "Admin",
    "descriptions": (
        "UpgradeFacts NodeFeatureLevel ReplicaFacts QuorumFacts VoterFacts ElectionResult ConfigValue ClusterFacts"
    ),
    "group_admin": "GroupAdmin",
    "group_descriptions": "OffsetChange GroupListing GroupFacts MemberFacts CommittedOffset GroupEvent",
    "lag": "PartitionLag",
    "queue_admin": "QueueAdmin",
    "queue_descriptions": "QueuedRecord QueueListing QueueFacts QueueSessionFacts QueuePartitionFacts",
    "rights_admin": "UserFacts CallerFacts AclDecision",
    "schedule_admin": "ScheduleAdmin ScheduleListing",
    "transaction_admin": "TransactionAdmin TransactionListing TransactionFacts TransactionQueue",
}


@pytest.mark.parametrize("old_module", RELEASED)
def test_a_released_import_path_gives_the_current_class(old_module):
    module = importlib.import_module(f"logcluster.client.{old_module}")

    for name in RELEASED[old_module].split():
        found = getattr(module, name)
        assert found.__module__.startswith("logcluster.client.admin.")
        assert found is getattr(importlib.import_module(found.__module__), name)


def test_the_former_base_class_of_admin_is_admin():
    from logcluster.client.admin import Admin
    from logcluster.client.rights_admin import RightsAdmin

    assert RightsAdmin is Admin
