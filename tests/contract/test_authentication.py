"""Who calls, once it has proved it: over every carrier, for each connection, and as long as it is so."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random

import echo_pb2_grpc
import grpc
import pytest
from echo_carriers import EchoRequest, EchoServicer
from support.authentication.authentication_world import SECRET, World, user

from logcluster.broker.authentication.failed_attempts import FAILURES_MAX
from logcluster.model import errors
from logcluster.model.caller import ANONYMOUS, NODE_USER
from logcluster.model.ids import Endpoint
from logcluster.node.services import authentication_service
from logcluster.node.services.authentication_service import AuthenticationServicer, judge_grpc_calls
from logcluster.rpc.callers import caller_of
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.credentials import PasswordCredentials, TokenCredentials, prove
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.grpc_carrier import build_grpc_server
from logcluster.rpc.lane import server_connection as lane_server
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.clock import SystemClock
from logcluster.wire.gen.logcluster.v1 import authentication_pb2, authentication_pb2_grpc
from logcluster.wire.status import error_from_rpc
from logcluster_sim.loopback import LoopbackNetwork


class Noting(EchoServicer):
    """Notes who calls; only `alice` and nodes may."""

    def __init__(self) -> None:
        super().__init__()
        self.callers: list[str] = []

    async def Unary(self, request, context):
        self.callers.append(caller_of(context).principal)
        return await super().Unary(request, context)


class Cluster:
    """A server of one carrier that knows users, and pools of clients."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.clock = SystemClock()
        self.network = LoopbackNetwork(self.clock, random.Random(1)) if kind == "loopback" else None
        self.world = World(user("alice", "secret"), tokens=self)
        self.world.judge._clock = self.clock
        self.token_lasts_ms: int | None = None
        self.tokens_seen = 0
        self.servicer = Noting()
        self.guarded = lambda caller, path: None
        self.ends = []
        self.server = None

    async def verify(self, token):
        """Any token that is not bad."""
        from logcluster.broker.authentication.identity import Identity

        self.tokens_seen += 1
        if token == "bad":
            raise errors.AuthenticationFailed("the token is bad")
        if self.token_lasts_ms == -1:
            raise errors.AuthenticationFailed("the token is too old")
        ends_ms = None if self.token_lasts_ms is None else self.clock.now_ms() + self.token_lasts_ms
        return Identity("app", expires_ms=ends_ms)

    async def serve(self) -> Endpoint:
        if self.kind == "grpc":
            callers = GrpcCallers()
            judge_grpc_calls(callers, self.world.judge)
            self.server = build_grpc_server(clock=self.clock, callers=callers)
        else:
            self.server = LaneServer(
                clock=self.clock,
                guard=lambda caller, path: self.guarded(caller, path),
                network=self.network and self.network.node("server"),
            )
        echo_pb2_grpc.add_EchoServiceServicer_to_server(self.servicer, self.server)
        service = AuthenticationServicer(self.world.judge, rights=lambda: self.world.rights, now_ms=self.clock.now_ms)
        authentication_pb2_grpc.add_AuthenticationServiceServicer_to_server(service, self.server)
        self.world.judge.look()
        port = await self.server.start("127.0.0.1", 0)
        self.ends.append(lambda: self.server.stop(0))
        return Endpoint("127.0.0.1", port)

    def pool(self, identity=None):
        pool = ChannelPool(
            clock=self.clock,
            transport="grpc" if self.kind == "grpc" else "lane",
            network=self.network and self.network.node("client"),
            identity=identity,
        )
        self.ends.insert(0, pool.close)
        return pool

    def stub(self, endpoint, identity=None):
        return echo_pb2_grpc.EchoServiceStub(self.pool(identity).channel(endpoint))

    def change(self, *users):
        """Let the metadata say something else."""
        self.world.set_users(*users)
        self.world.judge.look()


@pytest.fixture(params=["lane", "loopback", "grpc"])
async def cluster(request):
    made = Cluster(request.param)
    yield made
    for end in made.ends:
        await end()


@pytest.fixture(params=["lane", "loopback"])
async def lane(request):
    made = Cluster(request.param)
    yield made
    for end in made.ends:
        await end()


async def call(stub, **fields):
    try:
        return await stub.Unary(EchoRequest(**fields), timeout=10)
    except grpc.aio.AioRpcError as error:
        raise error_from_rpc(error) from None


async def test_calls_are_of_whom_the_connection_proved_to_be(cluster):
    endpoint = await cluster.serve()
    for identity in (PasswordCredentials("alice", "secret"), None, TokenCredentials("t1")):
        stub = cluster.stub(endpoint, identity)
        await asyncio.wait([asyncio.ensure_future(call(stub)) for _ in range(3)])
    assert cluster.servicer.callers == ["alice"] * 3 + [ANONYMOUS] * 3 + ["app"] * 3


async def test_a_wrong_password_fails_all_calls_at_once_and_says_so(cluster):
    stub = cluster.stub(await cluster.serve(), PasswordCredentials("alice", "wrong and secret"))
    for _ in range(2):
        with pytest.raises(errors.AuthenticationFailed, match="invalid user name or password") as caught:
            await call(stub)
        assert "logcluster user passwd" in caught.value.hint and "secret" not in repr(caught.value)
    with pytest.raises(grpc.aio.AioRpcError):  # nor does anybody wait for better days
        await stub.Unary(EchoRequest(), timeout=10, wait_for_ready=True)
    assert cluster.servicer.callers == []


@pytest.mark.parametrize("cluster", ["grpc"], indirect=True)
@pytest.mark.parametrize(("losses", "expected"), [(2, errors.AuthenticationFailed), (99, errors.Disconnected)])
async def test_a_proof_is_repeated_if_grpc_loses_its_status(cluster, monkeypatch, losses, expected):
    left = iter(range(losses))

    async def racing_prove(*arguments):
        if next(left, None) is None:
            return await prove(*arguments)
        raise grpc.aio.AioRpcError(
            grpc.StatusCode.INTERNAL, grpc.aio.Metadata(), grpc.aio.Metadata(), "Internal error from Core"
        )

    monkeypatch.setattr("logcluster.rpc.grpc_identity.prove", racing_prove)
    endpoint = await cluster.serve()
    with pytest.raises(expected):
        await call(cluster.stub(endpoint, PasswordCredentials("alice", "wrong")))


@pytest.mark.parametrize("held_size_bytes_max", [lane_server.HELD_SIZE_BYTES_MAX, 0])
async def test_a_node_sends_its_calls_right_behind_the_proof(lane, monkeypatch, held_size_bytes_max):
    monkeypatch.setattr(lane_server, "HELD_SIZE_BYTES_MAX", held_size_bytes_max)
    held = []
    monkeypatch.setattr(
        lane_server.ServerConnection,
        "_hold",
        lambda self, frames, frame, hold=lane_server.ServerConnection._hold: (
            held.append(frame) or hold(self, frames, frame)
        ),
    )
    stub = lane.stub(await lane.serve(), PasswordCredentials(NODE_USER, SECRET, is_optional=True))
    await asyncio.wait([asyncio.ensure_future(call(stub)) for _ in range(5)])
    assert lane.servicer.callers == [NODE_USER] * 5
    assert len(held) == 5


async def test_a_node_with_another_secret_goes_on_as_nobody(cluster):
    stub = cluster.stub(await cluster.serve(), PasswordCredentials(NODE_USER, "u" * 32, is_optional=True))
    await call(stub)
    assert cluster.servicer.callers == [ANONYMOUS]


async def test_what_was_refused_before_the_proof_is_asked_for_again(lane):
    def guard(caller, path):
        if path.endswith("Unary") and caller.principal == ANONYMOUS:
            raise errors.ClusterAuthorizationFailed

    lane.guarded = guard
    channel = lane.pool().channel(await lane.serve())
    stub = echo_pb2_grpc.EchoServiceStub(channel)
    with pytest.raises(errors.ClusterAuthorizationFailed):
        await call(stub)
    service = authentication_pb2_grpc.AuthenticationServiceStub(channel)
    await prove(service.Authenticate, PasswordCredentials("alice", "secret"))
    await call(stub)
    assert lane.servicer.callers == ["alice"]


async def test_what_was_allowed_is_asked_for_again_when_rights_change(lane):
    stub = lane.stub(await lane.serve())
    await call(stub)

    def guard(caller, path):
        raise errors.ClusterAuthorizationFailed

    lane.guarded = guard
    await call(stub)
    lane.server.rights_changed()
    with pytest.raises(errors.ClusterAuthorizationFailed):
        await call(stub)


async def test_who_am_i(cluster):
    channel = cluster.pool(PasswordCredentials("alice", "secret")).channel(await cluster.serve())
    answer = await authentication_pb2_grpc.AuthenticationServiceStub(channel).WhoAmI(
        authentication_pb2.WhoAmIRequest(), timeout=10
    )
    assert (answer.principal, answer.is_super, answer.rights_apply) == ("alice", True, True)


async def test_a_changed_password_ends_the_session_and_a_new_one_in_the_file_is_used(cluster, tmp_path):
    file = tmp_path / "password"
    file.write_text("secret\n")
    stub = cluster.stub(await cluster.serve(), PasswordCredentials("alice", password_file=file))
    await call(stub)
    file.write_text("other\n")
    long = asyncio.ensure_future(call(stub, behaviour="wait"))
    await cluster.servicer.entered.wait()
    while len(cluster.servicer.callers) < 2:
        await asyncio.sleep(0.001)
    cluster.change(user("alice", "other", epoch=2))
    for _ in range(20):  # none fails
        await call(stub)
        await asyncio.sleep(0.001)
    cluster.servicer.release.set()
    await long
    assert cluster.kind == "grpc" or cluster.server.connections_total == 2


async def test_the_file_may_have_the_new_password_before_the_cluster(cluster, tmp_path):
    file = tmp_path / "password"
    file.write_text("secret")
    endpoint, identity = await cluster.serve(), PasswordCredentials("alice", password_file=file)
    for password in ("secret", "other", "other"):
        file.write_text(password)
        await call(cluster.stub(endpoint, identity))
    cluster.change(user("alice", "other", epoch=2))
    await call(cluster.stub(endpoint, identity))
    cluster.change(user("alice", "third", epoch=3))
    with pytest.raises(errors.BrokerNotAvailable, match="invalid user name or password"):  # so it is retried
        await call(cluster.stub(endpoint, identity))
    with pytest.raises(errors.AuthenticationFailed):
        await call(cluster.stub(endpoint, PasswordCredentials("alice", password_file=file)))
    file.write_text("")
    with pytest.raises(errors.BrokerNotAvailable, match="is empty"):
        await call(cluster.stub(endpoint, identity))


async def test_a_user_may_have_one_mechanism_only(cluster):
    cluster.change(user("alice", "secret", mechanisms=["SCRAM-SHA-512"]))
    await call(cluster.stub(await cluster.serve(), PasswordCredentials("alice", "secret")))


async def test_who_is_deleted_is_out(cluster, monkeypatch):
    monkeypatch.setattr(lane_server, "DISMISSAL_GRACE_MS", 50)
    monkeypatch.setattr(authentication_service, "DISMISSAL_GRACE_MS", 50)
    stub = cluster.stub(await cluster.serve(), PasswordCredentials("alice", "secret"))
    waiting = asyncio.ensure_future(call(stub, behaviour="hang"))
    await cluster.servicer.entered.wait()
    cluster.change(user("bob", "secret"))
    with pytest.raises(errors.Disconnected):
        await waiting
    with pytest.raises(errors.AuthenticationFailed):
        await call(stub)


async def test_a_token_is_renewed_before_it_ends(cluster, tmp_path):
    cluster.token_lasts_ms = 1_000
    file = tmp_path / "token"
    file.write_text("t0")
    stub = cluster.stub(await cluster.serve(), TokenCredentials(token_file=file))
    for number in range(1, 21):
        await call(stub)
        await asyncio.sleep(0.1)
        file.write_text(f"t{number}")
    assert cluster.tokens_seen > 2
    assert cluster.kind == "grpc" or cluster.server.connections_total == 1


async def test_an_expired_token_is_out(cluster):
    cluster.token_lasts_ms = 200
    stub = cluster.stub(await cluster.serve(), TokenCredentials("t1"))
    await call(stub)
    cluster.token_lasts_ms = -1
    with pytest.raises(errors.AuthenticationFailed):
        while True:
            await call(stub)
            await asyncio.sleep(0.01)


async def refusal_of(pending):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await pending
    return error_from_rpc(caught.value)


async def test_who_says_nothing_more_is_given_up(cluster, monkeypatch):
    monkeypatch.setattr(authentication_service, "TIMEOUT_MS", 50)
    channel = cluster.pool().channel(await cluster.serve())
    silent = authentication_pb2_grpc.AuthenticationServiceStub(channel).Authenticate()
    await silent.write(authentication_pb2.AuthenticateRequest(mechanism="SCRAM-SHA-256", message=b"n,,n=alice,r=abc"))
    assert not (await silent.read()).done
    assert isinstance(await refusal_of(silent.read()), errors.AuthenticationFailed)
    await call(echo_pb2_grpc.EchoServiceStub(channel))
    assert cluster.servicer.callers == [ANONYMOUS]


async def test_who_asks_and_never_answers_has_to_wait(lane):
    lane.world.judge._clock = lane.world.clock  # stands still: nothing is forgiven
    channel = lane.pool().channel(await lane.serve())
    service = authentication_pb2_grpc.AuthenticationServiceStub(channel)
    question = authentication_pb2.AuthenticateRequest(mechanism="SCRAM-SHA-256", message=b"n,,n=alice,r=abc")
    for _ in range(FAILURES_MAX):
        asking = service.Authenticate()
        await asking.write(question)
        assert not (await asking.read()).done
        asking.cancel()
    asking = service.Authenticate()
    await asking.write(question)
    assert isinstance(await refusal_of(asking.read()), errors.Overloaded)


async def test_who_gives_up_is_nobody(cluster):
    channel = cluster.pool().channel(await cluster.serve())
    short = authentication_pb2_grpc.AuthenticationServiceStub(channel).Authenticate()
    await short.done_writing()
    assert isinstance(await refusal_of(short.read()), errors.IllegalSaslState)
    await call(echo_pb2_grpc.EchoServiceStub(channel))
    assert cluster.servicer.callers == [ANONYMOUS]


async def test_a_connection_stays_with_whom_it_belongs_to(lane):
    endpoint = await lane.serve()
    lane.change(user("alice", "secret"), user("bob", "secret"))
    channel = lane.pool(PasswordCredentials("alice", "secret")).channel(endpoint)
    stub = echo_pb2_grpc.EchoServiceStub(channel)
    await call(stub)
    service = authentication_pb2_grpc.AuthenticationServiceStub(channel)
    await prove(service.Authenticate, PasswordCredentials("alice", "secret"))
    error = await refusal_of(prove(service.Authenticate, PasswordCredentials("bob", "secret")))
    assert isinstance(error, errors.IllegalSaslState)
    await call(stub)
    assert lane.servicer.callers == ["alice"] * 2


@pytest.mark.parametrize(
    ("authorization", "caller"),
    [
        ("Basic YWxpY2U6c2VjcmV0", "alice"),
        ("basic YWxpY2U6c2VjcmV0", "alice"),
        ("Basic YWxpY2U6d3Jvbmc=", None),
        ("Basic YWxpY2U=", None),
        ("Basic ?", None),
        ("Bearer t1", "app"),
        ("Bearer bad", None),
        ("Session AAAA", None),
        ("Digest a", None),
        ("", None),
    ],
)
async def test_clients_of_other_makes_say_it_with_each_call(authorization, caller):
    cluster = Cluster("grpc")
    cluster.token_lasts_ms = 60_000
    stub = cluster.stub(await cluster.serve())
    metadata = (("authorization", authorization),)
    if caller is None:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.Unary(EchoRequest(), timeout=10, metadata=metadata)
        assert refused.value.code() is grpc.StatusCode.UNAUTHENTICATED
    else:
        for _ in range(3):
            await stub.Unary(EchoRequest(), timeout=10, metadata=metadata)
        assert cluster.servicer.callers == [caller] * 3
        assert cluster.world.worker.works + cluster.tokens_seen == 1, "it is judged once"
    for end in cluster.ends:
        await end()


async def test_a_proof_leaves_nothing_behind_whose_end_fails(cluster):
    """Once the garbage collector finds it, asyncio would tell the application."""
    told = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    endpoint = await cluster.serve()
    for password in ["secret", "wrong"] * 5:
        stub = cluster.stub(endpoint, PasswordCredentials("alice", password))
        with contextlib.suppress(grpc.aio.AioRpcError):
            await stub.Unary(EchoRequest(), timeout=10)
        del stub
        await asyncio.sleep(0.01)
        gc.collect()
        await asyncio.sleep(0.01)
    gc.collect()
    await asyncio.sleep(0.05)
    gc.collect()
    assert told == []
