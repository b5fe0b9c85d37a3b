"""Real Kafka clients, old and new, recover from the errors that are injected into an in-process broker."""

import os
import time
from contextlib import suppress

import pytest

from chaos.foreign.clients import ALL_VERSIONS, Unavailable
from chaos.foreign.conversation import ForeignClient, ForeignError
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.model import errors
from logcluster.sync import connect
from logcluster.testing import InProcessCluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

PATIENCE_S = 60
# One error for each code that an API returns for temporary errors. test_kafka_error_codes.py covers the others.
COORDINATOR = (errors.DiskFull, errors.LimitExceeded, errors.NotCoordinator, errors.ConcurrentTransactions)
READ = (errors.NotReady, errors.Overloaded, errors.CorruptLog, errors.OffsetNotAvailable)
WRITE = (errors.NotReady, errors.Overloaded, errors.ShuttingDown, errors.RequestTimedOut)
TEMPORARY = {
    (ProducerIdRequests, "take"): (errors.NotController,) * 4,
    (FetchHandler, "_read_partition"): READ,
    (ProduceHandler, "receive"): WRITE,
    (OffsetRequests, "find"): READ,
    **{
        (GroupRequests, method): COORDINATOR
        for method in ("locate", "join", "sync", "classic_heartbeat", "heartbeat", "fetch", "commit")
    },
    **{
        (TransactionRequests, method): COORDINATOR
        for method in ("locate", "init", "add_partitions", "add_group", "end")
    },
}
WITHOUT_TRANSACTIONS = ("kafka-python-2.0.2", "node")
"""kafkajs has them, but retries AddOffsetsToTxn and EndTxn after no code at all."""
LIBRDKAFKA = ("confluent", "confluent-2.0.2")
JAVA = ("java-2.8.2", "java-3.9.1", "java-4.2.0", "java")


@pytest.fixture(scope="module")
def broker():
    with InProcessCluster(kafka=True) as cluster, connect(cluster.bootstrap) as own:
        yield cluster, own.admin


@pytest.fixture
def faults(monkeypatch):
    """The error for the next call of each method."""
    pending = {}

    def patch(place):
        original = getattr(*place)

        def fail_once(*arguments, **options):
            if (error := pending.pop(place, None)) is not None:
                raise error
            return original(*arguments, **options)

        monkeypatch.setattr(*place, fail_once)

    for place in TEMPORARY:
        patch(place)
    return pending


class Application:
    """Reads one record as a member of a new group."""

    def __init__(self, client, admin):
        self.client, self.admin = client, admin

    def start(self, protocol="classic", *, is_transactional=True):
        self.name = os.urandom(4).hex()
        self.output = f"{self.name}-output"
        for topic in (self.name, self.output):
            self.admin.create_topic(topic, partitions=1)
        assert self.client.ask("send", topic=self.name, records=records("input")) == [0]
        transactional = {"id": self.name} if is_transactional else {}
        self.client.ask("join", group=self.name, topic=self.name, protocol=protocol, **transactional)
        self.poll_until(lambda polled: polled["records"])

    def poll_until(self, is_done):
        deadline_s = time.monotonic() + PATIENCE_S
        while not is_done(self.client.ask("poll")):
            assert time.monotonic() < deadline_s, "the consumer has stalled"

    def transact(self, value):
        self.client.ask("transact", topic=self.output, records=records(value), offsets=[[0, 1]], commit=True)

    def fail_and_continue(self):
        with pytest.raises(ForeignError):
            self.transact("aborted")
        self.client.ask("abort")
        self.transact("last")
        assert self.results(2) == ["first", "last"]

    def results(self, count):
        found = self.client.ask("read", topic=self.output, partitions=[0], count=count, isolation="read_committed")
        return [record[3] for record in found]


def records(value):
    return [[0, None, "key", value, [], int(time.time() * 1_000)]]


@pytest.fixture
def application(broker, kind):
    cluster, admin = broker
    try:
        client = ForeignClient(kind, cluster.kafka_bootstrap)
    except Unavailable as error:
        pytest.skip(f"THE CLIENT {kind} IS NOT TESTED: {error}")
    with client:
        yield Application(client, admin)


@pytest.mark.parametrize(
    ("kind", "protocol"), [(name, protocol) for name, kind in ALL_VERSIONS.items() for protocol in kind.protocols]
)
def test_temporary_errors_do_not_reach_the_application(application, faults, kind, protocol):
    client, is_transactional = application.client, kind not in WITHOUT_TRANSACTIONS
    heartbeat, commit = (GroupRequests, "classic_heartbeat"), (GroupRequests, "commit")
    for index, error in enumerate(COORDINATOR):
        faults.update({place: choices[index]() for place, choices in TEMPORARY.items() if place != heartbeat})
        application.start(protocol, is_transactional=is_transactional)
        if is_transactional:
            application.transact("output")
            assert application.results(1) == ["output"]
            assert commit not in faults
        faults[commit] = error()
        client.ask("commit", offsets=[[0, 1]])
        assert not faults.keys() & {commit, (ProduceHandler, "receive"), (GroupRequests, "fetch")}
        if protocol == "classic":
            faults[heartbeat] = error()
            application.poll_until(lambda _: heartbeat not in faults)
        client.ask("send", topic=application.name, records=records("more"))
        application.poll_until(lambda polled: polled["records"])
        client.ask("leave")


@pytest.mark.parametrize("kind", [*LIBRDKAFKA, *JAVA, "kafka-python"])
def test_a_producer_continues_after_its_consumer_lost_a_partition(application, faults):
    application.start()
    application.transact("first")
    faults[GroupRequests, "commit"] = errors.PartitionNotAssigned()
    application.fail_and_continue()


@pytest.mark.parametrize("kind", [*LIBRDKAFKA, *JAVA[:2]])
def test_a_producer_continues_after_its_first_partition_was_refused(application, faults):
    application.start()
    application.transact("first")
    faults[TransactionRequests, "add_partitions"] = errors.TopicAuthorizationFailed()
    application.fail_and_continue()


@pytest.mark.parametrize("kind", [*LIBRDKAFKA, *JAVA[:2]])
def test_a_producer_continues_after_its_transactional_id_expired(application):
    application.start()
    application.transact("first")
    settings = {"transactions.id_expiration_ms": 1_000, "transactions.id_expiration_check_interval_ms": 200}
    application.admin.alter_settings(settings)
    with suppress(errors.TransactionalIdNotFound):
        application.poll_until(lambda _: not application.admin.transactions.describe(application.name))
    application.admin.alter_settings(unset=list(settings))
    application.fail_and_continue()
