"""The targets, by name."""

from __future__ import annotations

from typing import Final

from chaos.fuzz.target import Target
from chaos.fuzz.targets import (
    amqp,
    batches,
    configuration,
    journal,
    kafka,
    lane,
    measures,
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
        measures,
    )
    for target in module.TARGETS
}
