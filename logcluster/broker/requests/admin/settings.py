"""Admin operations on the dynamic settings of nodes."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.operation import (
    ADMIN_SERVICE,
    ActiveController,
    AdminOperation,
    Audit,
    Codec,
    LocalOperation,
    all_applied,
    if_validate_only,
    no_partitions,
    on_cluster,
)
from logcluster.broker.requests.admin.retries import RESEND
from logcluster.broker.requests.audit import AuditRecord
from logcluster.config.dynamic import HIDDEN, check_change, named_settings, public_text
from logcluster.core.controller.requests import AlterSettings, AlterSettingsResult
from logcluster.model.errors import NotController
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb


def _read(message: pb.AlterSettingsRequest) -> AlterSettings:
    return AlterSettings(
        node_id=message.node_id if message.HasField("node_id") else None,
        set_values=dict(sorted(message.set.items())),
        unset_keys=tuple(message.unset),
        validate_only=message.validate_only,
    )


def _write(request: AlterSettings) -> pb.AlterSettingsRequest:
    return pb.AlterSettingsRequest(
        node_id=request.node_id, set=request.set_values, unset=request.unset_keys, validate_only=request.validate_only
    )


def _audit_record(request: AlterSettings) -> AuditRecord:
    """Refused requests are logged too, and the value of a setting that is not dynamic may be a secret."""
    known = named_settings()
    values = {
        name: public_text(text) if name in known and known[name].scope else HIDDEN
        for name, text in request.set_values.items()
    }
    target = "cluster" if request.node_id is None else str(request.node_id)
    return AuditRecord("alter_settings", [target], {**values, **dict.fromkeys(request.unset_keys)})


async def _alter(controller: ActiveController, request: AlterSettings) -> AlterSettingsResult:
    """There is no await between the check and the decision, so two requests cannot produce a conflict together."""
    driver, active = controller.driver, controller.driver.controller
    if active is None or controller.config is None:
        raise NotController("this node is not the active controller")
    texts = check_change(
        controller.config,
        active.image.node_settings,
        node_id=request.node_id,
        set_values=request.set_values,
        unset_keys=frozenset(request.unset_keys),
    )
    result = await driver.submit_nowait(replace(request, set_values=texts, voter_ids=driver.voter_ids))
    assert isinstance(result, AlterSettingsResult)
    return result


ALTER_SETTINGS: Final = AdminOperation[AlterSettings, AlterSettingsResult](
    rpc=ADMIN_SERVICE.rpc("AlterSettings"),
    request_type=AlterSettings,
    codec=Codec(
        read_request=_read,
        write_request=_write,
        read_result=lambda message: AlterSettingsResult(metadata_offset=message.metadata_offset),
        write_result=lambda result: pb.AlterSettingsResponse(metadata_offset=result.metadata_offset),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER_CONFIG),
    audit=Audit(_audit_record, all_applied),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=_alter,
    is_visible=lambda _request, result, image: image.offset >= result.metadata_offset,
    retry=RESEND,
)

DESCRIBE_SETTINGS: Final = LocalOperation(
    rpc=ADMIN_SERVICE.rpc("DescribeSettings"), permission=Operation.DESCRIBE_CLUSTER_CONFIG
)
