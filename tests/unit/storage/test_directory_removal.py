"""Only a directory that a deletion has renamed is ever removed, whatever its topic is called."""

import pytest

from logcluster.model.ids import TopicPartition
from logcluster_sim.awkward_names import AWKWARD_NAMES
from tests.unit.storage.conftest import KEY, TOPIC_ID, make_batch

ID = TOPIC_ID.hex()
every_name = pytest.mark.parametrize("topic", AWKWARD_NAMES, ids=lambda name: f"{name[:20]}-{len(name)}-{name[-9:]}")


def write(storage, topic):
    log = storage.manager.get_or_create(TopicPartition(topic, KEY.partition), TOPIC_ID)
    log.append(make_batch(0), allow_gap=False)
    log.flush()
    log.high_watermark = 2
    storage.manager.checkpoint()
    return log


def directories(storage):
    return [name for name in storage.disk.list(storage.root) if storage.disk.is_dir(f"{storage.root}/{name}")]


@every_name
def test_a_log_is_kept_until_it_is_deleted(storage, topic):
    write(storage, topic)
    storage.disk.capacity_bytes = 1 << 20  # a start that is short of space also looks into the logs
    for stop in (lambda: storage.manager.close(clean=True, broker_epoch=1), storage.kill, storage.lose_power):
        stop()
        assert [(log.topic_partition.topic, log.log_end_offset) for log in storage.open().logs()] == [(topic, 2)]
    storage.manager.delete(KEY)
    storage.manager.remove_paths(storage.manager.collect_trash())
    assert directories(storage) == []


@every_name
def test_a_start_removes_a_deleted_log_and_keeps_a_quarantined_one(storage, topic):
    log = write(storage, topic)
    storage.disk.open(log.directory + "/quarantined.json", create=True).close()
    storage.kill()
    assert storage.open().replace_quarantined(KEY)
    quarantined = directories(storage)
    write(storage, topic)
    storage.manager.delete(KEY)
    assert len(directories(storage)) == 2
    storage.kill()
    assert list(storage.open().logs()) == []
    assert directories(storage) == quarantined


@pytest.mark.parametrize(
    ("name", "is_removed"),
    [
        (f"orders-0.{ID}.deleted-0", True),
        (f"user.deleted-12.{ID}.deleted-34", True),
        (f"{'t' * 100}~{'t' * 55}-0.{ID}.deleted-0", True),  # abbreviated because of the mark
        (f"{'t' * 100}~{'t' * 65}-0.{ID}.deleted-0", True),  # abbreviated before
        ("journal.deleted-0", True),
        (f"user.deleted-0.{ID}.quarantined-0", False),
        (f"orders-0.{ID}.deleted-0.saved", False),
        (f"orders-0.{ID}.deleted-", False),
        (f"orders-0.{ID}.deleted-0\n", False),
        (f"orders-0.{ID[1:]}.deleted-0", False),
        (f"orders.{ID}.deleted-0", False),
        (f"copy of orders-0.{ID}.deleted-0", False),
        ("notes.deleted-0", False),
    ],
)
def test_a_start_removes_only_what_a_release_has_marked(storage, name, is_removed):
    storage.disk.make_dir(f"{storage.root}/{name}")
    storage.kill()
    storage.open()
    assert directories(storage) == ([] if is_removed else [name])


def test_a_log_that_is_passed_for_removal_by_mistake_is_kept(storage):
    log = write(storage, "user.deleted")
    storage.manager.remove_paths([log.directory])
    assert directories(storage) == [log.directory_name]


@pytest.mark.parametrize("copy", [f"orders-03.{ID}", f"copy of orders-3.{ID}", f"orders-3.{ID[:-2]}  "])
def test_a_name_that_no_broker_writes_is_not_a_log(storage, copy):
    write(storage, "orders")
    storage.disk.make_dir(f"{storage.root}/{copy}")
    storage.kill()
    opened = []
    storage.open(progress=lambda count, _: opened.append(count))
    assert (opened, storage.log.log_end_offset) == ([1], 2)
