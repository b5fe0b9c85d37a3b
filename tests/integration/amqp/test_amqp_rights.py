"""ACLs, quotas and audit events on the AMQP port, with pika."""

import itertools
from contextlib import suppress

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, ProbableAccessDeniedError, ProbableAuthenticationError

import logcluster.sync
from logcluster import Acl, AclOperation, QuotaKey, ResourceType
from logcluster.protocols.amqp.methods import Channel, Queue
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.testing import InProcessCluster
from tests.support.amqp_socket import amqp_socket

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]

PASSWORD = "correct horse battery"
READ, WRITE, CREATE, DELETE, DESCRIBE = (
    AclOperation[name] for name in ["READ", "WRITE", "CREATE", "DELETE", "DESCRIBE"]
)
markers = (f"marker{number}" for number in itertools.count())


def on(operation, name):
    return operation, ResourceType.TOPIC, f"amqp.{name}"


def in_group(name):
    return READ, ResourceType.GROUP, f"amqp.{name}"


def connect(cluster, user, virtual_host="/"):
    parameters = pika.URLParameters(cluster.amqp_url)
    parameters.credentials, parameters.virtual_host = pika.PlainCredentials(user, PASSWORD), virtual_host
    while True:
        with suppress(ProbableAuthenticationError):  # the broker does not know the user yet
            return pika.BlockingConnection(parameters)


class Secured:
    def __init__(self, cluster, admin, root, ann):
        self.cluster, self.admin, self.root, self._ann = cluster, admin, root, ann

    def channel_with(self, *rights):
        """Return a channel of the user ann, who has exactly these permissions."""
        self.admin.delete_acls(principal="User:ann")
        self.grant(*rights)
        channel = self._ann.channel()
        channel.confirm_delivery()
        return channel

    def grant(self, *rights):
        """Add permissions, and wait until the listener's broker knows these and all earlier changes."""
        marker = next(markers)
        self.admin.create_acls([Acl.allow("User:ann", *right) for right in (*rights, on(DESCRIBE, marker))])
        while reply_code(self._ann, marker) == 403:
            pass


def reply_code(connection, missing_queue):
    with pytest.raises(ChannelClosedByBroker) as refused:
        connection.channel().queue_declare(missing_queue, passive=True)
    return refused.value.reply_code


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    make_secret_file(secret := tmp_path_factory.mktemp("secured") / "secret")
    with InProcessCluster(amqp=True, settings={"security": {"secret_file": secret}}) as cluster:
        with logcluster.sync.connect(cluster.bootstrap) as client:
            client.admin.create_user("root", PASSWORD)
        with logcluster.sync.connect(cluster.bootstrap, user="root", password=PASSWORD) as client:
            client.admin.create_user("ann", PASSWORD)
            with connect(cluster, "ann") as ann, connect(cluster, "root") as root:
                channel = root.channel()
                channel.exchange_declare("ex", "fanout")
                channel.queue_declare("q", durable=True)
                yield Secured(cluster, client.admin, root, ann)


def declare_with(**arguments):
    arguments = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    return lambda channel: channel.queue_declare("own", exclusive=True, arguments=arguments)


OWN = [on(CREATE, "own"), on(READ, "own")]
OPERATIONS = {
    "declare a queue": (lambda ch: ch.queue_declare("new", durable=True), [on(CREATE, "new")]),
    "declare it again": (lambda ch: ch.queue_declare("q", durable=True), [on(DESCRIBE, "q")]),
    "declare it passively": (lambda ch: ch.queue_declare("q", passive=True), [on(DESCRIBE, "q")]),
    "dead-letter exchange": (declare_with(dead_letter_exchange="ex"), [*OWN, on(WRITE, "ex")]),
    "dead-letter queue": (declare_with(dead_letter_exchange="", dead_letter_routing_key="q"), [*OWN, on(WRITE, "q")]),
    "dead-letter anywhere": (declare_with(dead_letter_exchange=""), [*OWN, on(WRITE, "amq.default")]),
    "declare an exchange": (
        lambda ch: ch.exchange_declare("main", arguments={"alternate-exchange": "ex"}),
        [on(CREATE, "main"), on(READ, "main"), on(WRITE, "ex")],
    ),
    "find an exchange": (lambda ch: ch.exchange_declare("ex", passive=True), [on(DESCRIBE, "ex")]),
    "delete an exchange": (lambda ch: ch.exchange_delete("gone"), [on(DELETE, "gone")]),
    "delete a queue": (lambda ch: ch.queue_delete("gone"), [on(DELETE, "gone")]),
    "bind": (lambda ch: ch.queue_bind("q", "ex", "a"), [on(READ, "ex"), on(WRITE, "q")]),
    "unbind": (lambda ch: ch.queue_unbind("q", "ex", "b"), [on(READ, "ex"), on(WRITE, "q")]),
    "publish": (lambda ch: ch.basic_publish("ex", "", b""), [on(WRITE, "ex")]),
    "publish to queues": (
        lambda ch: ch.basic_publish("", "q", b"", pika.BasicProperties(headers={"CC": ["copy"]})),
        [on(WRITE, "q"), on(WRITE, "copy")],
    ),
    "get": (lambda ch: ch.basic_get("q"), [on(READ, "q"), in_group("q")]),
    "consume": (lambda ch: ch.basic_consume("q", print), [on(READ, "q"), in_group("q")]),
    "purge": (lambda ch: ch.queue_purge("q"), [on(READ, "q"), in_group("q")]),
}


@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_needs_each_of_its_permissions_and_no_other(secured, name):
    operation, rights = OPERATIONS[name]
    for missing in rights:
        channel = secured.channel_with(*(right for right in rights if right != missing))
        with pytest.raises(ChannelClosedByBroker) as refused:
            operation(channel)
        assert missing[2] in refused.value.reply_text
        assert refused.value.reply_code == 403
    with secured.channel_with(*rights) as channel:
        operation(channel)
    if rights[:2] == OWN:
        secured.channel_with(on(DELETE, "own")).queue_delete("own")
    if name == "declare an exchange":  # its alternate would lock ann out of the other exchange
        secured.channel_with(on(DELETE, "main")).exchange_delete("main")
    if name == "bind":  # the binding would refuse ann's later messages
        secured.root.channel().queue_unbind("q", "ex", "a")


def test_the_user_id_must_name_the_publisher(secured):
    channel = secured.channel_with(on(WRITE, "ex"))
    channel.basic_publish("ex", "", b"", pika.BasicProperties(user_id="ann"))
    with pytest.raises(ChannelClosedByBroker) as refused:
        channel.basic_publish("ex", "", b"", pika.BasicProperties(user_id="root"))
    assert refused.value.args == (
        406,
        "PRECONDITION_FAILED - user_id property set to 'root' but authenticated user was 'ann'",
    )


def test_a_virtual_host_must_exist_once_there_are_users(secured):
    with pytest.raises(ProbableAccessDeniedError, match="530"):
        connect(secured.cluster, "root", "typo")


def test_a_consumer_that_loses_its_permission_is_cancelled_and_the_message_stays(secured):
    events = []
    secured.channel_with(on(READ, "revoked"), in_group("revoked")).close()
    with connect(secured.cluster, "root") as other, connect(secured.cluster, "ann") as connection:
        root, channel = other.channel(), connection.channel()
        root.queue_declare("revoked", durable=True)
        channel.add_on_cancel_callback(lambda _: events.append("cancelled"))
        channel.basic_consume("revoked", lambda *delivery: events.append(delivery[-1]))
        secured.channel_with(on(READ, "revoked")).close()
        root.basic_publish("", "revoked", b"secret")
        while not events:
            channel.connection.process_data_events(0.05)
        assert events == ["cancelled"]
        method, _, body = next(root.consume("revoked"))
        assert (body, method.redelivered) == (b"secret", False)


def test_a_transaction_needs_its_permissions_at_the_commit(secured):
    secured.channel_with(on(WRITE, "pending")).close()
    with connect(secured.cluster, "root") as other, connect(secured.cluster, "ann") as connection:
        root, channel = other.channel(), connection.channel()
        root.queue_declare("pending", durable=True)
        channel.tx_select()
        channel.basic_publish("", "pending", b"permitted")
        channel.queue_declare("pending", passive=True)  # the broker has taken the message
        secured.grant()
        channel.tx_commit()
        channel.basic_publish("", "pending", b"revoked")
        channel.queue_declare("pending", passive=True)
        secured.channel_with().close()
        with pytest.raises(ChannelClosedByBroker, match="403"):
            channel.tx_commit()
        assert root.queue_declare("pending", passive=True).method.message_count == 1


def test_the_partition_mutation_quota_delays_durable_queues_only(secured):
    quota = QuotaKey(user="ann")
    secured.admin.set_quotas({quota: {"controller_mutation_rate": 0.001}})
    secured.channel_with((CREATE, ResourceType.TOPIC, "*")).close()
    with amqp_socket(secured.cluster.amqp_url) as ann:
        ann.open("ann", PASSWORD).call(Queue.Declare, queue="within-quota")
        assert isinstance(ann.call(Queue.Declare, exclusive=True), Queue.DeclareOk)
        ann.send(Queue.Declare, queue="beyond-quota")
        ann.call(Channel.Open, channel=2)
        secured.root.channel().queue_declare("declared-later")
        assert reply_code(secured.root, "beyond-quota") == 404
    secured.admin.set_quotas({quota: {"controller_mutation_rate": None}})


def test_changes_are_audited_once_and_exclusive_queues_are_not(secured):
    with secured.root.channel() as channel:
        for _ in range(2):
            channel.exchange_declare("audited-exchange")
            channel.queue_declare("audited-queue", durable=True)
            channel.queue_declare("audited-own", exclusive=True)
            for queue in ("audited-queue", "audited-own"):
                channel.queue_bind(queue, "audited-exchange")
    lines = [line for line in secured.cluster.logs().splitlines() if "change_decided" in line and "root" in line]
    assert [sum(f"audited-{name}" in line for line in lines) for name in ("exchange", "queue", "own")] == [2, 2, 0]
