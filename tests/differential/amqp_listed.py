"""The shortest sequence for each known difference from RabbitMQ that the generated sequences avoid."""

from __future__ import annotations

from amqp_sequences import declare

LISTED = {}
"""For each sequence, the subject of its row in the manual, and the difference."""
TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


def listed(subject, difference):
    return lambda sequence: LISTED.setdefault(sequence, (subject, difference))


def _fill(pair, kind, arguments, *messages):
    declare(pair, "dead", kind)
    declare(pair, "q", kind, arguments)
    for properties in messages:
        pair.publish("", "q", **properties)


def _reject(pair, *, requeue=False):
    tag = pair.call("basic_get", queue="q")["delivery_tag"]
    pair.call("basic_nack", delivery_tag=tag, multiple=True, requeue=requeue)
    pair.settle(("q", "dead"))
    pair.call("basic_get", queue="dead")


@listed("Line breaks in names", "channel closed: RabbitMQ 'nothing', logcluster 404")
def line_break(pair):
    pair.call("exchange_declare", exchange="a\nb")
    pair.call("exchange_declare", exchange="ab", passive=True)


@listed("A passive declaration with an empty name", "channel closed: RabbitMQ 403, logcluster 'nothing'")
def passive_default_exchange(pair):
    pair.call("exchange_declare", exchange="", passive=True)


@listed("A passive declaration with an empty name", "channel closed: RabbitMQ 404, logcluster 'nothing'")
def passive_last_queue(pair):
    declare(pair, "q", "classic")
    pair.call("queue_declare", queue="", passive=True)


@listed("Invalid arguments for a locked queue", "channel closed: RabbitMQ 405, logcluster 406")
def two_errors(pair):
    declare(pair, "q", "classic")
    declare(pair, "q", "exclusive", {"x-expires": 0})


@listed("`CC` and `BCC`", "BCC: RabbitMQ 'nothing', logcluster ['b']")
def returned_blind_copy(pair):
    pair.publish("", "a", headers={"BCC": ["b"], "h": 1})


@listed("`CC` and `BCC`", "CC: RabbitMQ ['b'], logcluster 'nothing'")
def copy_of_dead_letter(pair):
    _fill(pair, "classic", TO_DEAD, {"headers": {"CC": ["b"]}})
    _reject(pair)


@listed("One `basic.nack` for several consumers", "body: RabbitMQ b'003', logcluster b'002'")
def order_of_rejections(pair):
    _fill(pair, "classic", TO_DEAD, {}, {})
    pair.call("basic_qos", prefetch_count=1)
    pair.call("basic_consume", queue="q", consumer_tag="c")
    pair.settle(("q",))
    _reject(pair)


@listed("A policy sets a length limit together with `reject-publish`", "message_count: RabbitMQ 1, logcluster 2")
def new_limit(pair):
    _fill(pair, "classic", {}, {}, {})
    pair.set_policy("p", {"pattern": "q", "definition": {"max-length": 1, "overflow": "reject-publish"}})
    pair.settle(("q",))


@listed("A requeue into a full queue", "dead/message_count: RabbitMQ 1, logcluster 0")
def requeue_for_a_waiting_consumer(pair):
    _fill(pair, "exclusive", TO_DEAD | {"x-max-length": 0})
    pair.call("basic_consume", queue="q", consumer_tag="c")
    pair.publish("", "q")
    pair.settle(("q",))
    pair.call("basic_nack", delivery_tag=1)
    pair.settle(("dead",))


@listed("`drop-head` with priorities", "priority: RabbitMQ 0, logcluster 1")
def dropped_priority(pair):
    _fill(pair, "classic", {"x-max-length": 1, "x-max-priority": 1}, {"priority": 0}, {"priority": 1})
    pair.settle(("q",))
    pair.call("basic_get", queue="q")


@listed("Quorum queues: priorities", "priority: RabbitMQ 3, logcluster 4")
def quorum_priority(pair):
    _fill(pair, "quorum", {}, {"priority": 3}, {"priority": 4})
    pair.call("basic_get", queue="q")


@listed("A commit that a queue refuses", "q/message_count: RabbitMQ 1, logcluster 0")
def refused_commit(pair):
    declare(pair, "q", "classic")
    declare(pair, "full", "classic", {"x-max-length": 0, "x-overflow": "reject-publish"})
    pair.call("tx_select")
    for queue in ("q", "full"):
        pair.publish("", queue)
    pair.call("tx_commit")
    pair.settle(("q",))


@listed("Quorum queues: delivery limit", "dead/message_count: RabbitMQ 1, logcluster 0")
def quorum_delivery_limit(pair):
    _fill(pair, "quorum", TO_DEAD, {})
    for _ in range(21):
        _reject(pair, requeue=True)


@listed("Quorum queues: overflow", "nacked: RabbitMQ 'nothing', logcluster True")
def quorum_overflow(pair):
    _fill(pair, "quorum", {"x-max-length": 1, "x-overflow": "reject-publish"}, {}, {})


@listed("Quorum queues: dead letters", "redelivered: RabbitMQ True, logcluster False")
def quorum_dead_letter(pair):
    _fill(pair, "quorum", TO_DEAD, {})
    _reject(pair)


@listed("Quorum queues: `basic.get`", "consumer_count: RabbitMQ 1, logcluster 0")
def quorum_get(pair):
    _fill(pair, "quorum", {}, {})
    pair.ignored_fields.clear()
    pair.call("basic_get", queue="q")
    pair.settle(("q",))


@listed("Quorum queues: `basic.get`", "channel closed: RabbitMQ 405, logcluster 'nothing'")
def quorum_get_with_single_consumer(pair):
    _fill(pair, "quorum", {"x-single-active-consumer": True})
    pair.call("basic_get", queue="q")


@listed("Queue types", "channel closed: RabbitMQ 406, logcluster 'nothing'")
def argument_of_the_other_type(pair):
    declare(pair, "q", "classic", {"x-delivery-limit": 1})
