"""The markers that keep a lockout when its path is removed."""

from unittest.mock import Mock

import pytest

from logcluster.broker.catalog.replica import CatalogReplica
from logcluster.core.catalog.lockouts import MARKED_SOURCES_MAX
from logcluster.core.catalog.records import MARKER_VIRTUAL_HOST, Position, is_marker
from logcluster.core.catalog.rules import BATCH_RECORDS_MAX, CatalogRules
from logcluster.core.catalog.state import CatalogState
from logcluster.core.catalog.view import RoutingView
from logcluster.core.metadata.group_config import dead_letter_topic, queue_policy
from logcluster.model.authors import encode_author
from logcluster.model.caller import Caller
from logcluster.model.errors import PreconditionFailed
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Policy
from logcluster.wire.catalog_records import decode_entry, encode_entry

ANN = encode_author(Caller("ann", "", "10.0.0.7", ""), 1)


class Catalog:
    """A coordinator and a view, in which `ann` has lost `read` on the resources in `revoked`."""

    def __init__(self):
        self.rules, self.view, self.stored = CatalogRules(CatalogState(), 0), RoutingView(), {}
        self.revoke("amqp.payroll")
        self.exchange("payroll")

    def revoke(self, *names):
        self.has_read = lambda _, name: name not in names
        for holder in (self.rules.state, self.view):
            holder.lockouts.decide_by(self.has_read)

    def exchange(self, name, **fields):
        self.rules.declare_exchange(Exchange(name=name, **{"type": "fanout", **fields}))

    def queue(self, name, source=None, *, author="", dead_letters=None):
        arguments = {} if dead_letters is None else {"x-dead-letter-exchange": dead_letters}
        self.rules.finish_creation(self.rules.declare_queue(NamedQueue(name=name, arguments=arguments)), name.encode())
        if source is not None:
            self.rules.bind(Binding(source=source, destination=name, author=author), None)

    def connect(self, source, destination, author=ANN):
        binding = Binding(source=source, destination=destination, destination_type="exchange", author=author)
        self.rules.bind(binding, None)
        return binding

    def delete(self, name):
        self.rules.delete_queue(self.rules.state.queue("/", name), None)

    def commit(self):
        """Apply all changes to the view, and return their batches."""
        batches = []
        while True:
            self.rules.sweep()
            batches += iter(self.rules.take_batch, [])
            if not self.rules.has_orphans:
                break
        for key, entry in (record for batch in batches for record in batch):
            self.view.remove(key)
            self.stored.pop(key, None)
            if entry is not None:
                self.stored[key] = encode_entry(entry)
                self.view.add(key, decode_entry(self.stored[key]))
        return batches

    def is_locked(self, topic):
        self.commit()
        return topic in self.view.lockouts.of("ann")


@pytest.fixture
def catalog():
    return Catalog()


def test_a_lockout_passes_along_a_chain_of_deleted_queues(catalog):
    for name in ("first", "second"):
        catalog.exchange(name)
    catalog.queue("a", "payroll", author=ANN, dead_letters="first")
    catalog.queue("b", "first", dead_letters="second")
    catalog.queue("c", "second")
    for name in ("a", "b"):
        catalog.delete(name)
        assert all(map(catalog.is_locked, ("amqp.c", "dlq.amqp.a", "dlq.amqp.b", "dlq.amqp.c")))
    catalog.queue("later", "first")
    assert not catalog.is_locked("amqp.later")


@pytest.mark.parametrize("is_deleted", [False, True])
def test_dead_letters_that_keep_their_keys_lock_every_queue_of_the_virtual_host(catalog, is_deleted):
    catalog.rules.create_virtual_host("other")
    catalog.rules.finish_creation(catalog.rules.declare_queue(NamedQueue(virtual_host="other", name="far")), b"far")
    catalog.queue("named-by-a-key")
    catalog.queue("own", "payroll", author=ANN, dead_letters="")
    if is_deleted:
        catalog.delete("own")
    assert catalog.is_locked("amqp.named-by-a-key") and not catalog.is_locked("amqp-other.far")
    catalog.queue("later")
    assert catalog.is_locked("amqp.later") is not is_deleted


def test_the_topic_of_a_deleted_queue_is_locked_until_a_new_queue_has_replaced_it(catalog):
    catalog.queue("own", "payroll", author=ANN)
    catalog.delete("own")
    assert catalog.is_locked("amqp.own")
    catalog.rules.finish_removal(catalog.rules.state.removals["amqp.own"])
    catalog.queue("own")
    assert not catalog.is_locked("amqp.own") and catalog.is_locked("dlq.amqp.own")


def test_a_shortened_dead_letter_topic_is_locked(catalog):
    catalog.queue(name := "q" * 244, "payroll", author=ANN)
    topic = dead_letter_topic(f"amqp.{name}", queue_policy({}))
    assert topic != f"dlq.amqp.{name}" and catalog.is_locked(topic)


def test_a_lockout_lasts_while_any_of_its_sources_is_revoked(catalog):
    catalog.revoke("amqp.payroll", "amqp.bonuses")
    for name in ("bonuses", "both"):
        catalog.exchange(name)
    catalog.connect("payroll", "both")
    catalog.connect("bonuses", "both")
    catalog.queue("own", "both")
    catalog.rules.delete_exchange("/", "both", if_unused=False)
    catalog.commit()
    for revoked in (["amqp.payroll"], ["amqp.bonuses"], []):
        catalog.revoke(*revoked)
        assert catalog.is_locked("amqp.own") == bool(revoked)


def test_the_alternate_exchange_of_a_deleted_policy_stays_locked(catalog):
    for name in ("copy", "rest"):
        catalog.exchange(name)
    catalog.connect("payroll", "copy")
    catalog.queue("unrouted", "rest")
    policy = Policy(name="p", pattern="^copy$", definition={"alternate-exchange": "rest"})
    for stored, deleted in (([policy], []), ([], [policy])):
        catalog.rules.change_policies(stored, deleted)
        assert catalog.is_locked("amqp.unrouted")


def test_delayed_messages_lock_the_queues_that_are_bound_after_the_cut(catalog):
    catalog.exchange("later", type="x-delayed-message", arguments={"x-delayed-type": "fanout"})
    (holding,) = catalog.rules.state.pending.values()
    catalog.rules.finish_creation(holding, b"holding")
    catalog.rules.unbind(catalog.connect("payroll", "later"), None)
    catalog.queue("own", "later")
    assert catalog.is_locked("amqp.own")


def test_changes_that_cut_no_revoked_path_store_no_marker(catalog):
    catalog.exchange("dead")
    catalog.queue("letters", "dead")
    catalog.queue("own", "payroll", author=ANN, dead_letters="dead")
    catalog.queue("other", "payroll", dead_letters="dead")
    catalog.delete("other")
    catalog.commit()
    catalog.rules.change_policies([Policy(name="p", pattern="", definition={"max-length": 1})], [])
    catalog.commit()
    catalog.revoke()
    catalog.delete("own")
    assert not catalog.rules.state.marker_keys


def test_markers_are_stored_before_the_removal_in_batches_of_the_usual_size(catalog):
    catalog.exchange("copy")
    binding = catalog.connect("payroll", "copy")
    for number in range(BATCH_RECORDS_MAX + 1):
        catalog.queue(f"q{number}", "copy")
    catalog.commit()
    sequence = catalog.rules.sequence
    catalog.rules.unbind(binding, None)
    kinds = [[is_marker(entry) for _, entry in batch] for batch in catalog.commit()]
    assert kinds == [[True] * BATCH_RECORDS_MAX, [True], [False]]
    assert catalog.rules.sequence == sequence + BATCH_RECORDS_MAX + 2


def test_removals_share_one_walk_until_a_path_is_added(catalog, monkeypatch):
    for name in "abc":
        catalog.queue(name, "payroll", author=ANN)
    catalog.commit()
    lockouts = catalog.rules.state.lockouts
    monkeypatch.setattr(lockouts, "_fed_by", walk := Mock(wraps=lockouts._fed_by))
    for name in "abc":
        catalog.delete(name)
        catalog.commit()
    assert walk.call_count == 1
    catalog.queue("new", "payroll", author=ANN)
    catalog.commit()
    catalog.delete("new")
    assert catalog.is_locked("dlq.amqp.new")


def test_the_markers_of_a_user_and_a_queue_are_limited(catalog):
    names = [f"e{number}" for number in range(MARKED_SOURCES_MAX + 5)]
    catalog.revoke(*(f"amqp.{name}" for name in names))
    catalog.queue("own")
    for name in names:
        catalog.exchange(name)
        catalog.rules.bind(Binding(source=name, destination="own", author=ANN), None)
    for name in names:
        catalog.commit()
        catalog.rules.unbind(Binding(source=name, destination="own"), None)
    assert len(catalog.rules.state.marker_keys) == MARKED_SOURCES_MAX


def test_clients_can_neither_see_nor_remove_a_marker(catalog):
    catalog.queue("own", "payroll", author=ANN)
    catalog.rules.unbind(Binding(source="payroll", destination="own"), None)
    assert catalog.is_locked("amqp.own")
    assert catalog.view.definitions().bindings == catalog.view.definitions(MARKER_VIRTUAL_HOST).bindings == ()
    (marker,) = map(catalog.rules.state.entry, catalog.rules.state.marker_keys)
    with pytest.raises(PreconditionFailed):
        catalog.rules.unbind(marker, None)


async def test_a_lockout_does_not_lapse_while_a_snapshot_is_applied(catalog):
    observed = []

    class Turns:
        async def begin(self, _):
            observed.append("amqp.own" in replica.view.lockouts.of("ann"))

    replica = CatalogReplica(Turns())
    replica.view.lockouts.decide_by(catalog.has_read)
    catalog.queue("own", "payroll", author=ANN)
    catalog.commit()
    await replica.apply_snapshot(catalog.stored, Position(0, 1))
    observed.clear()
    catalog.rules.unbind(Binding(source="payroll", destination="own"), None)
    catalog.commit()
    await replica.apply_snapshot(catalog.stored, Position(1, 2))
    assert set(observed) == {True}
