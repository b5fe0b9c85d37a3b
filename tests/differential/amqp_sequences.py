"""Generated AMQP sequences. They avoid the situations of `amqp_listed.py`, so any difference is a failure."""

from __future__ import annotations

from collections import defaultdict
from decimal import Decimal

HOUR_MS = 3_600_000
QUEUE_KINDS = ("classic", "quorum", "exclusive")
EXCHANGE_TYPES = ("direct", "fanout", "topic", "headers")
OVERFLOWS = ("drop-head", "reject-publish", "reject-publish-dlx")
KEYS = ("", "a", "b", "a.b", "a.b.c", "a..b", ".", "é.b", "*", "q0", "q1")
PATTERNS = (*KEYS, "#", "a.#", "#.b", "*.*", "a.*.#", "#.#", "*.#.b", "a*")
VALUES = ("1", "x", 1, 2**40, True, None, b"1", Decimal("1.5"), [1], {"k": 1})
PROPERTIES = {
    "content_type": ("text/plain", ""),
    "content_encoding": ("gzip",),
    "delivery_mode": (1, 2),
    "correlation_id": ("c", "é"),
    "reply_to": ("replies",),
    "message_id": ("m",),
    "timestamp": (0, 1_700_000_000),
    "type": ("t",),
    "app_id": ("app",),
    "cluster_id": ("cluster",),
    "user_id": ("guest",),
}


def some(rng, choices, probability=0.3):
    return {key: rng.choice(values) for key, values in choices.items() if rng.random() < probability}


def declare(pair, name, kind, arguments=(), **flags):
    arguments = dict(arguments) | ({"x-queue-type": "quorum"} if kind == "quorum" else {})
    if kind == "quorum":
        pair.ignored_fields.add("consumer_count")
    flags = {"durable": kind != "exclusive", "exclusive": kind == "exclusive", **flags}
    return pair.call("queue_declare", queue=name, arguments=arguments, **flags)


def drain(pair, queues):
    for queue in pair.settle(queues)["queues"]:
        take_all(pair, queue)


def take_all(pair, queue):
    # Without `auto_ack`, with which a quorum queue delivers the message again if the channel closes soon.
    while tag := pair.call("basic_get", queue=queue).get("delivery_tag"):
        pair.call("basic_ack", delivery_tag=tag)


def declarations(pair, rng):
    """Declarations and deletions of a few names, many of which conflict or fail."""
    queue_arguments = {
        "x-message-ttl": (HOUR_MS, HOUR_MS + 1, -1, "1"),
        "x-expires": (HOUR_MS, 0),
        "x-max-length": (5, 6, -1, True),
        "x-max-length-bytes": (500, "big"),
        "x-overflow": ("drop-head", "reject-publish", "other"),
        "x-dead-letter-exchange": ("e0", "", 1),
        "x-dead-letter-routing-key": ("a",),
        "x-single-active-consumer": (True, False, "true"),
        "x-unknown": (1, 2),
    }
    kinds = defaultdict(lambda: rng.choice((("classic", "quorum"), ("exclusive",))))
    for _ in range(120):
        queue = rng.choice(("q0", "q1") * 6 + ("", "amq.q", "é /%"))
        exchange, other = rng.choices(("e0", "e1") * 5 + ("", "amq.direct", "amq.e", "é /%"), k=2)
        binding = {
            "routing_key": rng.choice(("a", "")),
            "arguments": some(rng, {"k": (1, 2), "x-match": ("any", 1)}, 0.1),
        }
        match rng.randrange(14):
            case 0 | 1 | 2 if queue:
                kind = rng.choice(kinds[queue])
                flags = {} if kind == "quorum" else some(rng, {"auto_delete": (True,)}, 0.2)
                declare(pair, queue, kind, some(rng, queue_arguments, 0.07), **flags)
            case 3 | 4 if exchange:
                pair.call(
                    "exchange_declare",
                    exchange=exchange,
                    exchange_type=rng.choice((*EXCHANGE_TYPES, "direct", "direct", "other")),
                    arguments=some(rng, {"alternate-exchange": (other, 1), "x-unknown": (1,)}, 0.15),
                    **some(rng, dict.fromkeys(("durable", "auto_delete", "internal", "passive"), (True,)), 0.2),
                )
            case 5 | 6 | 7:
                method = rng.choice(("queue_bind", "queue_bind", "queue_unbind"))
                pair.call(method, queue=queue, exchange=exchange, **binding)
            case 8:
                pair.call(
                    rng.choice(("exchange_bind", "exchange_unbind")), source=exchange, destination=other, **binding
                )
            case 9:
                pair.call("exchange_delete", exchange=exchange, if_unused=rng.random() < 0.5)
            case 10:
                pair.call(rng.choice(("queue_delete", "queue_purge")), queue=queue)
            case 11 if queue:
                pair.call("queue_declare", queue=queue, passive=True)
            case _:
                pair.publish(exchange, rng.choice(("a", queue)))
                pair.settle(("q0", "q1", "é /%"))


def routing(pair, rng):
    """Messages and dead letters in a graph of exchanges, with cycles, alternate exchanges and copies."""
    exchanges, queues = ("e0", "e1", "e2", "e3"), ("q0", "q1", "q2")
    for name in exchanges:
        arguments = some(rng, {"alternate-exchange": (*exchanges, "missing", "")})
        pair.call("exchange_declare", exchange=name, exchange_type=rng.choice(EXCHANGE_TYPES), arguments=arguments)
    pair.ignored_fields |= {"redelivered", "x-delivery-count"}  # of dead letters between quorum queues
    for name in queues:
        key = some(rng, {"x-dead-letter-routing-key": KEYS})
        pair.ignored_fields |= {"CC"} if key else set()
        target = {"x-dead-letter-exchange": rng.choice((*exchanges, "", "missing"))}
        declare(pair, name, rng.choice(QUEUE_KINDS), target | key)
    fields = dict.fromkeys(("h", "i", "x-h"), rng.sample(VALUES, 3))
    modes = {"x-match": ("all", "any", "all-with-x", "any-with-x"), "x-first-death-queue": queues}
    for _ in range(rng.randint(4, 14)):
        binding = {"routing_key": rng.choice(PATTERNS), "arguments": some(rng, fields | modes, 0.45)}
        if rng.random() < 0.3:
            pair.call("exchange_bind", source=rng.choice(exchanges), destination=rng.choice(exchanges), **binding)
        else:
            pair.call("queue_bind", exchange=rng.choice(exchanges), queue=rng.choice(queues), **binding)
    for _ in range(20):
        copies = dict.fromkeys(("CC", "BCC"), (rng.sample(KEYS, 2), rng.sample(KEYS, 1), [], [1, "q2"], "a"))
        headers = some(rng, fields, 0.6) | some(rng, copies, 0.2) or rng.choice((None, {}))
        options = {"mandatory": "BCC" not in (headers or {}), "headers": headers, **some(rng, PROPERTIES, 0.1)}
        pair.publish(rng.choice((*exchanges, "")), rng.choice(KEYS), **options)
        for queue in rng.choices(queues, k=3):
            if tag := pair.call("basic_get", queue=queue).get("delivery_tag"):
                pair.call("basic_reject", delivery_tag=tag, requeue=False)
                pair.settle(queues)
        drain(pair, queues)


def deliveries(pair, rng):
    """A queue with limits, its consumers, and a path of dead letters that may lead back to it."""
    queues, kind = ("work", "retry", "dead"), rng.choice(QUEUE_KINDS)
    choices = {
        "x-message-ttl": (0, pair.short_ms, HOUR_MS),
        "x-max-length": (0, 1, 3),
        "x-max-length-bytes": (8, 20),
        "x-single-active-consumer": (True,),
    }
    choices |= (
        {"x-delivery-limit": (0, 1, 2)} if kind == "quorum" else {"x-max-priority": (1, 5), "x-overflow": OVERFLOWS}
    )
    arguments = some(rng, choices)
    is_limited = "x-max-length" in arguments or "x-max-length-bytes" in arguments
    if is_limited and kind == "classic":
        arguments.pop("x-max-priority", None)
    target = rng.choice(("dead", "dead", "retry", None, "dead" if kind == "quorum" else "work"))
    others = ("classic", "exclusive") if kind == "quorum" else QUEUE_KINDS
    declare(pair, "work", kind, arguments | _dead_letters_to(target))
    retry = {"x-message-ttl": 0} | _dead_letters_to("dead" if kind == "quorum" else rng.choice(("work", "dead")))
    kinds = {kind, (retry_kind := rng.choice(others)), (dead_kind := rng.choice(others))}
    declare(pair, "retry", retry_kind, retry)
    declare(pair, "dead", dead_kind)
    unacknowledged, consumers, is_empty, has_consumed = [], {}, True, False
    for step in range(40):
        may_expire = arguments.get("x-message-ttl") == pair.short_ms
        match rng.randrange(16):
            case 0 | 1 | 2 if kind != "quorum" or "x-single-active-consumer" not in arguments:
                if tag := pair.call("basic_get", queue="work").get("delivery_tag"):
                    unacknowledged.append(tag)
            case 3 | 4 | 5 | 6 | 7 if unacknowledged:
                tag, multiple = rng.choice(unacknowledged), rng.random() < 0.3
                method, options = rng.choice((("ack", {}), ("nack", {"requeue": True}), ("nack", {"requeue": False})))
                if consumers and is_limited and kind != "quorum" and options:
                    options = {"requeue": False}
                multiple &= method == "ack" or not has_consumed
                pair.call(f"basic_{method}", delivery_tag=tag, multiple=multiple, **options)
                unacknowledged = [one for one in unacknowledged if one > tag or (one < tag and not multiple)]
            case 8 if len(consumers) < 2:
                name, auto_ack = f"c{step}", rng.random() < 0.2
                if not consumers:
                    pair.call("basic_qos", prefetch_count=rng.randrange(3))
                consumers[name], has_consumed = auto_ack, True
                priority = {"x-priority": rng.choice((step, -step))}
                pair.call("basic_consume", queue="work", consumer_tag=name, auto_ack=auto_ack, arguments=priority)
            case 9 if consumers:
                pair.call("basic_cancel", consumer_tag=consumers.popitem()[0])
            case 10 if rng.random() < 0.3:
                pair.call("queue_purge", queue="work")
            case 11 if not consumers:
                pair.call("close") if rng.random() < 0.5 else pair.call("basic_recover", requeue=True)
                unacknowledged = []
            case _:
                properties = some(rng, {"priority": (0, 0, 0, 0) if "quorum" in kinds else (0, 1, 3, 9)}, 0.5)
                if is_empty and not unacknowledged:
                    properties |= some(rng, {"expiration": ("0", str(pair.short_ms), str(HOUR_MS))})
                may_expire |= "expiration" in properties
                pair.publish("", "work", padding=rng.choice((0, 0, 7)), **properties)
        if may_expire:
            pair.wait_for_expiry()
        state = pair.settle(queues)
        is_empty = not state["queues"]["work"]["message_count"]
        unacknowledged += [one["delivery_tag"] for one in state["deliveries"] if not consumers[one["consumer_tag"]]]
        take_all(pair, "dead")


def policies(pair, rng):
    """Policies that change while a queue has messages, and compete with each other and with its arguments."""
    queues, kind = ("work", "dead", "other"), rng.choice(QUEUE_KINDS)
    for name in queues[1:]:
        pair.call("exchange_declare", exchange=name, exchange_type="fanout")
        declare(pair, name, "classic")
        pair.call("queue_bind", exchange=name, queue=name)
    pair.call("exchange_declare", exchange="work", arguments=some(rng, {"alternate-exchange": ("other",)}))
    keys = {"max-length": (1, 2, 4), "max-length-bytes": (7,), "dead-letter-exchange": queues[1:]}
    keys |= {"overflow": OVERFLOWS} if kind != "quorum" and rng.random() < 0.5 else {}
    arguments = {f"x-{key}": value for key, value in some(rng, keys, 0.2).items()}
    declare(pair, "work", kind, arguments)
    for step in range(40):
        match rng.randrange(10):
            case 0 | 1:
                apply_to = rng.choice(("all", "queues", "queues", "classic_queues", "quorum_queues", "exchanges"))
                definition = some(rng, keys, 0.5) or {"dead-letter-exchange": "dead", "dead-letter-routing-key": "k"}
                policy = {
                    "pattern": rng.choice(("^work$", "or", "^(?!dead|other)", "^none")),
                    "apply-to": apply_to,
                    "priority": rng.choice((step, -step)),
                    "definition": {"alternate-exchange": "dead"} if apply_to == "exchanges" else definition,
                }
                if "overflow" in keys:
                    take_all(pair, "work")
                pair.set_policy(rng.choice("ab"), policy if rng.random() < 0.8 else None)
            case 2:
                if tag := pair.call("basic_get", queue="work").get("delivery_tag"):
                    pair.call("basic_reject", delivery_tag=tag, requeue=False)
            case 3:
                declare(pair, "work", kind, arguments)
                pair.publish("work", "unbound")
            case _:
                pair.publish("", "work")
        pair.settle(queues)
    drain(pair, queues)


def _dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue} if queue else {}


SEQUENCES = {declarations: 8, routing: 16, deliveries: 32, policies: 12}
"""The number of seeds for each."""
