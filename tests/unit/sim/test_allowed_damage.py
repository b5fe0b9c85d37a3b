"""Damage that would go beyond the promises is refused, and no other."""

import pytest

from logcluster_sim.faults.allowed_damage import AllowedDamage, Damage, DamageClass

COSTS_A_COPY = [DamageClass.BATCHES, DamageClass.CHECKPOINT, DamageClass.SYNC_FAILED, DamageClass.DISK_LOST]


def damage(allowed: AllowedDamage, node_id: int, damage_class: DamageClass) -> Damage:
    done = Damage(node_id, damage_class, 0)
    allowed.note(done)
    return done


@pytest.mark.parametrize("first", COSTS_A_COPY)
@pytest.mark.parametrize("second", COSTS_A_COPY)
def test_the_next_node_only_after_the_repair_of_this_one(first: DamageClass, second: DamageClass) -> None:
    allowed = AllowedDamage(range(5))
    assert allowed.refusal([1], first) is None
    done = damage(allowed, 1, first)
    refusal = allowed.refusal([2], second)
    assert refusal is not None
    assert "[1]" in refusal
    allowed.repaired(done)
    assert allowed.refusal([2], second) is None


def test_several_nodes_at_once_are_too_many() -> None:
    assert AllowedDamage(range(3)).refusal([0, 1], DamageClass.BATCHES) is not None
    assert AllowedDamage(range(5), damaged_nodes_max=2).refusal([0, 1], DamageClass.BATCHES) is None


def test_the_damaged_node_itself_may_be_damaged_more() -> None:
    allowed = AllowedDamage(range(3))
    damage(allowed, 1, DamageClass.BATCHES)
    assert allowed.refusal([1], DamageClass.BATCHES) is None
    assert allowed.refusal([1], DamageClass.DISK_LOST) is None


def test_batches_and_checkpoint_of_one_node_are_not_damaged_together() -> None:
    allowed = AllowedDamage(range(3))
    damage(allowed, 1, DamageClass.BATCHES)
    assert "torn" in (allowed.refusal([1], DamageClass.CHECKPOINT) or "")
    allowed = AllowedDamage(range(3))
    done = damage(allowed, 1, DamageClass.CHECKPOINT)
    assert "torn" in (allowed.refusal([1], DamageClass.BATCHES) or "")
    allowed.repaired(done)
    assert allowed.refusal([1], DamageClass.BATCHES) is None


def test_what_can_be_rebuilt_may_be_damaged_anywhere() -> None:
    allowed = AllowedDamage(range(3))
    damage(allowed, 0, DamageClass.BATCHES)
    for node_id in range(3):
        assert allowed.refusal([node_id], DamageClass.DERIVED) is None
        damage(allowed, node_id, DamageClass.DERIVED)
    assert allowed.damaged_node_ids == [0]


def test_a_majority_of_the_voters_keeps_its_disks_for_good() -> None:
    allowed = AllowedDamage(range(3))
    allowed.repaired(damage(allowed, 1, DamageClass.DISK_LOST))
    assert allowed.refusal([1], DamageClass.DISK_LOST) is None
    assert "minority" in (allowed.refusal([0], DamageClass.DISK_LOST) or "")
    assert allowed.refusal([0], DamageClass.BATCHES) is None
    assert allowed.lost_voter_ids == [1]


def test_a_node_that_does_not_vote_may_lose_its_disk_again_and_again() -> None:
    allowed = AllowedDamage([0, 1, 2])
    for node_id in (3, 4, 3):
        assert allowed.refusal([node_id], DamageClass.DISK_LOST) is None
        allowed.repaired(damage(allowed, node_id, DamageClass.DISK_LOST))


def test_a_lost_disk_takes_its_older_damage_with_it() -> None:
    allowed = AllowedDamage(range(3))
    damage(allowed, 1, DamageClass.BATCHES)
    lost = damage(allowed, 1, DamageClass.DISK_LOST)
    assert allowed.outstanding == (lost,)
    assert len(allowed.history) == 2


def test_beyond_the_promises_everything_is_allowed_and_kept_in_the_books() -> None:
    allowed = AllowedDamage(range(3), damaged_nodes_max=None)
    for node_id in range(3):
        assert allowed.refusal([0, 1, 2], DamageClass.DISK_LOST) is None
        damage(allowed, node_id, DamageClass.DISK_LOST)
    assert allowed.damaged_node_ids == [0, 1, 2]
