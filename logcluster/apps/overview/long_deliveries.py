"""Explains deliveries that may hang, for `doctor`, `queue describe` and the console."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from logcluster.apps.overview.text import span_text
from logcluster.model.printable import printable

if TYPE_CHECKING:
    from logcluster.client.admin.queue_descriptions import QueueFacts


def long_delivery_texts(facts: QueueFacts) -> list[str]:
    """One sentence for each partition that has a long delivery, the longest first."""
    found = [(one, one.long_delivery) for one in facts.partitions if one.long_delivery is not None]
    texts = []
    for one, delivery in sorted(found, key=lambda item: -item[1].held_ms):
        name = "/".join(filter(None, (delivery.client_id, delivery.session_id[:8])))
        worker = f"worker {printable(name)}" if name else "an unnamed worker"
        texts.append(
            f"{worker} has held the job at offset {delivery.offset} of {one.topic}-{one.partition} for "
            f"{span_text(delivery.held_ms)}, and no time limit applies"
        )
    return texts


def long_delivery_hint(facts: QueueFacts) -> str:
    """How to end them."""
    command = f"logcluster queue policy set {shlex.quote(facts.group)} --config queue.delivery.time.limit.ms=900000"
    return f"if it hangs, restart that worker; `{command}` fails this and every later job after 15 minutes"
