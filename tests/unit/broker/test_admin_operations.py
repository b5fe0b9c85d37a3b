"""An admin operation is complete or fails at import, and every admin RPC has exactly one."""

import runpy
from dataclasses import fields, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin import AdminRequests, catalog, cluster
from logcluster.broker.requests.admin.operation import ADMIN_SERVICE, RIGHTS_SERVICE, AdminOperation, on_cluster
from logcluster.core.controller.requests import RebalanceLeaders
from logcluster.model.caller import NOBODY
from logcluster.model.errors import ClusterAuthorizationFailed
from logcluster.node.services.operations import OPERATIONS
from logcluster.protocols.grpc import admin_changes
from logcluster.protocols.grpc.admin_service import AdminServicer
from logcluster.protocols.grpc.rights_service import RightsServicer
from logcluster.wire.gen.logcluster.v1 import admin_pb2

DRAIN_FIELDS = {field.name: getattr(cluster.DRAIN_BROKER, field.name) for field in fields(AdminOperation)}


@pytest.mark.parametrize(("service", "servicer"), [(ADMIN_SERVICE, AdminServicer), (RIGHTS_SERVICE, RightsServicer)])
def test_every_admin_rpc_has_one_operation_one_permission_and_a_servicer_method(service, servicer):
    methods = sorted(service.descriptor.methods_by_name)
    operations = [each for each in (*catalog.CHANGES, *catalog.LOCAL_OPERATIONS) if each.rpc.service is service]

    assert sorted(operation.rpc.method for operation in operations) == methods
    assert {operation.rpc.path for operation in operations} <= OPERATIONS.keys()
    assert sorted(name for name in dir(servicer) if name[0].isupper()) == methods
    # Only local operations are written by hand, so no method bypasses the permission or audit record of a change.
    assert {name for name in vars(servicer) if name[0].isupper()} == {
        local.rpc.method for local in catalog.LOCAL_OPERATIONS if local.rpc.service is service
    }


def test_no_two_changes_share_a_request_type():
    assert len({change.request_type for change in catalog.CHANGES}) == len(catalog.CHANGES)


@pytest.mark.parametrize("field", DRAIN_FIELDS)
def test_every_field_of_an_operation_is_required(field):
    with pytest.raises(TypeError, match=field):
        AdminOperation(**{name: value for name, value in DRAIN_FIELDS.items() if name != field})
    with pytest.raises(TypeError, match=field):
        AdminOperation(**{**DRAIN_FIELDS, field: None})


@pytest.mark.parametrize(
    ("field", "line"),
    [
        ("permission", "    permission=on_cluster(Operation.ALTER_CLUSTER),\n"),
        ("audit", "    audit=Audit(_election_record, _election_outcomes),\n"),
    ],
)
def test_a_module_with_an_incomplete_operation_fails_at_import(field, line, tmp_path):
    source = Path(cluster.__file__).read_text()
    assert line in source
    (tmp_path / "incomplete.py").write_text(source.replace(line, "", 1))

    with pytest.raises(TypeError, match=field):
        runpy.run_path(str(tmp_path / "incomplete.py"))


def test_an_rpc_without_an_operation_fails_at_import(monkeypatch):
    monkeypatch.delattr(cluster, "DRAIN_BROKER")

    with pytest.raises(ValueError, match="DrainBroker must have exactly one admin operation, but has 0"):
        runpy.run_path(catalog.__file__)


def test_an_rpc_with_two_operations_fails_at_import(monkeypatch):
    monkeypatch.setattr(cluster, "SECOND", replace(cluster.DRAIN_BROKER), raising=False)

    with pytest.raises(ValueError, match="DrainBroker must have exactly one admin operation, but has 2"):
        runpy.run_path(catalog.__file__)


def test_an_operation_must_name_an_rpc_of_the_proto_file():
    with pytest.raises(ValueError, match="AdminService has no RPC DrainBrokers"):
        ADMIN_SERVICE.rpc("DrainBrokers")


def test_a_request_without_an_operation_is_not_authorized_by_default():
    requests = AdminRequests(broker_id=1, driver=None, client=None, loader=None, replicas=None, access=Access())

    with pytest.raises(KeyError):
        requests.check(NOBODY, object.__new__(RebalanceLeaders))


async def test_the_definition_alone_decides_what_a_call_is_authorized_by(monkeypatch):
    monkeypatch.setattr(
        cluster, "DRAIN_BROKER", replace(cluster.DRAIN_BROKER, permission=on_cluster(Operation.SEE_STATUS))
    )
    rebuilt = runpy.run_path(catalog.__file__)
    monkeypatch.setattr(admin_changes, "CHANGES", rebuilt["CHANGES"])
    monkeypatch.setattr(catalog, "_BY_REQUEST_TYPE", rebuilt["_BY_REQUEST_TYPE"])
    checked = []

    def deny(_caller, operation, name):
        checked.append((operation, name))
        raise ClusterAuthorizationFailed

    access = SimpleNamespace(check=deny)
    requests = AdminRequests(broker_id=1, driver=None, client=None, loader=None, replicas=None, access=access)
    servicer = admin_changes.change_servicer(ADMIN_SERVICE)(requests)

    with pytest.raises(ClusterAuthorizationFailed):
        await servicer.DrainBroker(
            admin_pb2.DrainBrokerRequest(), SimpleNamespace(caller=NOBODY, invocation_metadata=tuple)
        )
    assert checked == [(Operation.SEE_STATUS, "")]
    assert rebuilt["PERMISSIONS"][cluster.DRAIN_BROKER.rpc.path] is Operation.SEE_STATUS
