"""The targets, by name."""

from __future__ import annotations

from typing import Final

from fuzz.target import Target
from fuzz.targets import (
    amqp,
    batches,
    configuration,
    journal,
    kafka,
    lane,
    metadata,
    mns,
    mqtt,
    ports,
    replication,
    sasl,
    sqs,
)

TARGETS: Final[dict[str, Target]] = {
    target.name: target
    for module in (
        lane,
        batches,
        kafka,
        amqp,
        mqtt,
        mns,
        sqs,
        configuration,
        sasl,
        ports,
        metadata,
        replication,
        journal,
    )
    for target in module.TARGETS
}
