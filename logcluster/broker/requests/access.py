"""Authorizes requests. Every request is checked here before any resource is looked up for it.

The ACLs come from the metadata (`core.rights.authorizer`), and `NEEDS` maps operations to Kafka's terms. Cluster
nodes have full access, and no ACL can grant the operations that are reserved for them. Until this node has loaded
the metadata, other callers can only read its status, because their permissions are unknown.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from enum import IntEnum, auto
from functools import partial
from sys import getsizeof
from typing import Final, TypeVar

from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Decision, Question
from logcluster.core.rights.vouched_headers import UNKNOWN_WRITER, Writer, header_filter, with_mqtt_check
from logcluster.model.abbreviation import NAME_LENGTH_MAX
from logcluster.model.authors import decode_author, encode_author
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.denials import DENIAL_TYPES, denial, grant_hint, lacks, mqtt_denial
from logcluster.model.error_reasons import NO_CREDENTIALS
from logcluster.model.errors import (
    BrokerNotAvailable,
    ClusterAuthorizationFailed,
    InvalidTopic,
    LogClusterError,
    NotReady,
    TopicAuthorizationFailed,
)
from logcluster.model.internal_topics import HOLDING_TOPICS, is_internal
from logcluster.model.names import INTERNAL_TOPIC_HINT
from logcluster.model.rights import CLUSTER_NAME, OPERATIONS_OF, AclOperation, ResourceType
from logcluster.model.routing.holding import (
    governing_resource,
    is_holding_topic,
)
from logcluster.record.header_filter import HeaderFilter, HeaderList

Answer = TypeVar("Answer")

DECISIONS_REMEMBERED_MAX: Final = 20_000
"""More than a busy broker has callers times topics."""
MQTT_DECISION_BYTES_MAX: Final = 32 << 20
"""Decisions about MQTT topics have their own cache, bounded by size, because clients choose many and long names."""
_MQTT_DECISION_OVERHEAD_BYTES: Final = 400


class Operation(IntEnum):
    """An action on a type of resource. The name of the resource is passed separately."""

    READ_TOPIC = auto()
    WRITE_TOPIC = auto()
    IDEMPOTENT_WRITE = auto()
    """Take a producer id."""
    DESCRIBE_TOPIC = auto()
    CREATE_TOPIC = auto()
    ALTER_TOPIC = auto()
    """Its partitions."""
    DELETE_TOPIC = auto()
    DELETE_RECORDS = auto()
    READ_GROUP = auto()
    """Be a member, and keep and read its offsets."""
    DESCRIBE_GROUP = auto()
    ALTER_GROUP = auto()
    """Its settings, and what becomes of records that its workers cannot process."""
    DELETE_GROUP = auto()
    """All of it, or some of its offsets."""
    WRITE_TRANSACTIONAL_ID = auto()
    """Use it for transactions."""
    DESCRIBE_TRANSACTIONAL_ID = auto()
    DESCRIBE_CLUSTER = auto()
    ALTER_CLUSTER = auto()
    ACT_AS_NODE = auto()
    """What nodes ask of one another: votes, replication, sessions with the controller."""
    DESCRIBE_TOPIC_CONFIG = auto()
    ALTER_TOPIC_CONFIG = auto()
    DESCRIBE_GROUP_CONFIG = auto()
    DESCRIBE_CLUSTER_CONFIG = auto()
    """Of brokers, and quotas."""
    ALTER_CLUSTER_CONFIG = auto()
    SEE_STATUS = auto()
    """How nodes and quorum are; anybody may ask a node that does not know yet who may do what."""
    CONNECT = auto()
    """What every client needs: to see the brokers, and of topics and groups those that it may describe."""
    AUTHENTICATE = auto()
    """Say who one is."""
    PUBLISH_MQTT = auto()
    """Publish to an MQTT topic name."""
    SUBSCRIBE_MQTT = auto()
    """Subscribe to an MQTT topic filter, which has no `$share` prefix."""
    SHARE_MQTT = auto()
    """Join a shared subscription. A message that its member may not receive would be lost to the others."""
    RECEIVE_MQTT = auto()
    """Be sent a message with an MQTT topic name."""


_TOPIC, _GROUP, _CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER
_TRANSACTIONAL_ID = ResourceType.TRANSACTIONAL_ID
_MQTT_TOPIC = ResourceType.MQTT_TOPIC
NEEDS: Final[dict[Operation, tuple[tuple[AclOperation, ResourceType], ...]]] = {
    Operation.READ_TOPIC: ((AclOperation.READ, _TOPIC),),
    Operation.WRITE_TOPIC: ((AclOperation.WRITE, _TOPIC),),
    Operation.IDEMPOTENT_WRITE: ((AclOperation.IDEMPOTENT_WRITE, _CLUSTER),),
    Operation.DESCRIBE_TOPIC: ((AclOperation.DESCRIBE, _TOPIC),),
    Operation.CREATE_TOPIC: ((AclOperation.CREATE, _CLUSTER), (AclOperation.CREATE, _TOPIC)),
    Operation.ALTER_TOPIC: ((AclOperation.ALTER, _TOPIC),),
    Operation.DELETE_TOPIC: ((AclOperation.DELETE, _TOPIC),),
    Operation.DELETE_RECORDS: ((AclOperation.DELETE, _TOPIC),),
    Operation.DESCRIBE_TOPIC_CONFIG: ((AclOperation.DESCRIBE_CONFIGS, _TOPIC),),
    Operation.ALTER_TOPIC_CONFIG: ((AclOperation.ALTER_CONFIGS, _TOPIC),),
    Operation.READ_GROUP: ((AclOperation.READ, _GROUP),),
    Operation.DESCRIBE_GROUP: ((AclOperation.DESCRIBE, _GROUP),),
    Operation.ALTER_GROUP: ((AclOperation.ALTER_CONFIGS, _GROUP),),
    Operation.DELETE_GROUP: ((AclOperation.DELETE, _GROUP),),
    Operation.DESCRIBE_GROUP_CONFIG: ((AclOperation.DESCRIBE_CONFIGS, _GROUP),),
    Operation.WRITE_TRANSACTIONAL_ID: ((AclOperation.WRITE, _TRANSACTIONAL_ID),),
    Operation.DESCRIBE_TRANSACTIONAL_ID: ((AclOperation.DESCRIBE, _TRANSACTIONAL_ID),),
    Operation.DESCRIBE_CLUSTER: ((AclOperation.DESCRIBE, _CLUSTER),),
    Operation.ALTER_CLUSTER: ((AclOperation.ALTER, _CLUSTER),),
    Operation.DESCRIBE_CLUSTER_CONFIG: ((AclOperation.DESCRIBE_CONFIGS, _CLUSTER),),
    Operation.ALTER_CLUSTER_CONFIG: ((AclOperation.ALTER_CONFIGS, _CLUSTER),),
    Operation.SEE_STATUS: ((AclOperation.DESCRIBE, _CLUSTER),),
    Operation.PUBLISH_MQTT: ((AclOperation.WRITE, _MQTT_TOPIC),),
    Operation.SUBSCRIBE_MQTT: ((AclOperation.READ, _MQTT_TOPIC),),
    Operation.SHARE_MQTT: ((AclOperation.READ, _MQTT_TOPIC),),
    Operation.RECEIVE_MQTT: ((AclOperation.READ, _MQTT_TOPIC),),
}
"""The rights of which one is needed. Who may write to any topic may take a producer id, too."""
_LOOKING: Final = frozenset(
    {Operation.SEE_STATUS, *(operation for operation in Operation if operation.name.startswith("DESCRIBE_"))}
)
_NEVER_INTERNAL: Final = (Operation.WRITE_TOPIC, Operation.DELETE_RECORDS)
_OF_MQTT: Final = frozenset(operation for operation in Operation if operation.name.endswith("_MQTT"))
_OF_FILTERS: Final = (Operation.SUBSCRIBE_MQTT, Operation.SHARE_MQTT)
_WITHOUT_USERS: Final = RightsImage()


class Access:
    """Authorizes the requests of one node.

    Args:
        rights: returns the current users and ACLs, or None until this node has loaded them. The default is a cluster
            without users.
        demands_proof_of_nodes: only callers that authenticated as nodes are nodes. Otherwise any caller may act as a
            node while the cluster has no users.
        requires_authentication: anonymous callers may only authenticate.
        allows_external_anonymous: if false, anonymous callers on external ports may only authenticate.
        on_refused: called with the caller, operation and resource of each denied request, except describe operations.
    """

    def __init__(
        self,
        *,
        rights: Callable[[], RightsImage | None] = lambda: _WITHOUT_USERS,
        demands_proof_of_nodes: bool = False,
        requires_authentication: bool = False,
        allows_external_anonymous: bool = False,
        on_refused: Callable[[Caller, str, str], None] | None = None,
    ) -> None:
        self._rights = rights
        self._demands_proof = demands_proof_of_nodes
        self._allows_external_anonymous = allows_external_anonymous
        self._on_refused = on_refused
        self._authorizer = Authorizer(_WITHOUT_USERS, requires_authentication=requires_authentication)
        self._decided_by: RightsImage | None = None
        self._decisions: dict[tuple[Caller, Operation, str], bool] = {}
        self._mqtt_decisions: dict[tuple[Caller, Operation, str], bool] = {}
        self._mqtt_decision_bytes = 0
        self.mqtt_topics: frozenset[str] = frozenset()
        """The topics that store MQTT messages. Set by the node."""
        self.mqtt_record_check: Callable[[str], Callable[[bytes | None, HeaderList], None] | None] = lambda _: None
        """See `LogTopics.record_check`. Set by the node."""
        self.on_deferred_denial: Callable[[Caller, str, str], None] = lambda *_: None
        """Called with the author, the kind of write and the resource. Set by the node."""
        self.lockout: Callable[[Caller, str], LogClusterError | None] = lambda *_: None
        """Returns why a caller must not read a topic that its ACLs allow; see `Lockouts`. Set by the node."""

    def check(self, caller: Caller, operation: Operation, name: str = "") -> None:
        """Return if the caller may do it.

        Args:
            name: of the topic, group, transactional id or MQTT topic; empty for the cluster.

        Raises:
            InvalidTopic: nobody writes to the cluster's own topics but the cluster.
            TopicAuthorizationFailed, GroupAuthorizationFailed, TransactionalIdAuthorizationFailed,
                ClusterAuthorizationFailed: the caller may not.
            BrokerNotAvailable, NotReady: this node does not know yet.
        """
        # The way of every record: what was decided once holds until the rules change.
        if (rights := self._rights()) is not self._decided_by or not (
            self._decisions.get((caller, operation, name))
            or (operation in _OF_MQTT and rights is not None and self._is_allowed_in_mqtt(caller, operation, name))
        ):
            self._check_acls(caller, operation, name)
        if operation is Operation.READ_TOPIC and (lockout := self.lockout(caller, name)) is not None:
            self.audit_refusal(caller, operation.name.lower(), name)
            raise lockout

    def _check_acls(self, caller: Caller, operation: Operation, name: str) -> None:
        if not self._is_known():
            self._check_without_metadata(caller, operation)
            return
        if operation in _NEVER_INTERNAL and is_internal(name):
            raise InvalidTopic(f"{name!r} is an internal topic; only brokers may write to it", hint=INTERNAL_TOPIC_HINT)
        if not self._is_allowed(caller, operation, name):
            raise self._refuse(caller, operation, name)

    def may(self, caller: Caller, operation: Operation, name: str = "") -> bool:
        """Whether `check` lets the caller do it: for lists, which leave out what may not be seen.

        Raises:
            BrokerNotAvailable, NotReady: this node does not know yet.
        """
        return self._is_granted(caller, operation, name) and (
            operation is not Operation.READ_TOPIC or self.lockout(caller, name) is None
        )

    def _is_granted(self, caller: Caller, operation: Operation, name: str) -> bool:
        """As `may`, but by the ACLs alone."""
        if not self._is_known():
            self._check_without_metadata(caller, operation)
            return True
        return not (operation in _NEVER_INTERNAL and is_internal(name)) and self._is_allowed(caller, operation, name)

    @property
    def rules(self) -> RightsImage | None:
        """The present users and ACLs. A decision holds for as long as this is the same object."""
        return self._rights()

    def author_of(self, caller: Caller) -> str:
        """Return what to store with a deferred write of a caller whose request has passed `check`."""
        if caller.is_node or self._authorizer.is_open:
            return ""
        user = self._authorizer.user(caller.principal)
        return encode_author(caller, None if user is None else user.created_index)

    def author_of_definition(self, caller: Caller) -> str:
        """As `author_of`, but what an administrator defines, imports or restores belongs to the cluster."""
        return "" if self.may(caller, Operation.ALTER_CLUSTER) else self.author_of(caller)

    def author_may(self, author: str, operation: Operation, name: str, client_id: str = "") -> bool:
        """Whether a stored author has a permission now. Raises `BrokerNotAvailable` if this node does not know yet."""
        if not author:
            return True
        caller = decode_author(author).caller
        is_allowed = self.may(caller._replace(client_id=client_id) if client_id else caller, operation, name)
        return self._authorizer.is_open or (is_allowed and not self.is_deleted(author))

    def author_has_read(self, author: str, name: str) -> bool:
        """Whether the ACLs alone let an author read a topic. A namesake counts: it can be granted the same queues."""
        return self._is_granted(decode_author(author).caller, Operation.READ_TOPIC, name)

    def is_deleted(self, author: str) -> bool:
        """Whether an author's user is gone. The ACLs for all users, or those of a namesake, may still match it."""
        if not author or not self._is_known() or self._authorizer.is_open:
            return False
        decoded = decode_author(author)
        user = self._authorizer.user(decoded.caller.principal)
        return decoded.created_index is not None if user is None else decoded.is_replaced_by(user)

    def author_denial(
        self, author: str, operation: Operation, name: str, write: str, client_id: str = "", *, remedy: str = ""
    ) -> LogClusterError | None:
        """As `author_may`, but log a denial and return its error. `write` is what the author made, in words."""
        if self.author_may(author, operation, name, client_id):
            return None
        caller = decode_author(author).caller
        self.on_deferred_denial(caller, write, name)
        lockout = self.lockout(caller, name) if operation is Operation.READ_TOPIC else None
        error = lockout or _refusal(caller, operation, name)
        reason, remedy = error.message, remedy or f"define the {write} again as a permitted user"
        if self.is_deleted(author):
            reason = "that user has been deleted"
        else:
            remedy = f"restore the user's permission, or {remedy}"
        return type(error)(
            f"the {write} belongs to {caller.principal!r}, and {reason}",
            principal=caller.principal,
            hint=remedy,
        )

    def check_author(self, author: str, operation: Operation, name: str, write: str, *, remedy: str = "") -> None:
        """Raise the error of `author_denial`, if there is one."""
        if (error := self.author_denial(author, operation, name, write, remedy=remedy)) is not None:
            raise error

    def header_filter(self, caller: Caller | None, topic: str) -> HeaderFilter | None:
        """Return the filter for records whose headers the caller has chosen, or None if they need none.

        Args:
            caller: None for a copy of a record whose writer is unknown.
        """
        if not topic.startswith(NAMED_QUEUE_PREFIXES) and topic not in self.mqtt_topics:
            return None
        if caller is not None and caller.is_node:
            return None
        found = None
        if not (self._is_known() and self._authorizer.is_open):
            writer = UNKNOWN_WRITER
            if caller is not None:
                writer = Writer(caller.principal.encode(), partial(self.may, caller, Operation.WRITE_TOPIC))
            found = header_filter(topic, writer, self.mqtt_topics)
        check = self.mqtt_record_check(topic) if caller is not None and topic in self.mqtt_topics else None
        return found if check is None else with_mqtt_check(found, check)

    def audit_refusal(self, caller: Caller, operation: str, name: str) -> None:
        """Report a denial to the audit log. `check` does so itself."""
        if self._on_refused is not None:
            self._on_refused(caller, operation, name)

    def explain(self, question: Question) -> Decision:
        """What the rules say, and which one decides; for a client's question about somebody.

        Raises:
            BrokerNotAvailable: this node does not know yet.
        """
        if not self._is_known():
            raise _metadata_not_loaded(BrokerNotAvailable)
        return self._authorizer.decide(question)

    def must_authenticate(self, principal: str) -> bool:
        """Whether this principal is anonymous on a node that requires authentication."""
        return self._authorizer.must_authenticate(principal)

    def external_refusal(self, caller: Caller, operation: Operation) -> LogClusterError | None:
        """Return why an external port denies the operation, regardless of users and ACLs; None if it does not."""
        if not caller.is_external or operation is Operation.AUTHENTICATE:
            return None
        if operation is Operation.ACT_AS_NODE:
            return ClusterAuthorizationFailed(
                "external ports do not serve calls between nodes",
                principal=caller.principal,
                hint="use the node's `listeners.lane_port`, also in `quorum.voters`",
            )
        return _external_anonymous_refusal(operation) if self._is_kept_out(caller) else None

    def _is_kept_out(self, caller: Caller) -> bool:
        is_anonymous = caller.principal == ANONYMOUS and not caller.is_node
        return caller.is_external and is_anonymous and not self._allows_external_anonymous

    def sees_all(self, caller: Caller) -> bool:
        """Whether the caller may see everything without being asked for: so that long lists need no look at each thing.

        Raises:
            BrokerNotAvailable, NotReady: this node does not know yet.
        """
        if not self._is_known():
            self._check_without_metadata(caller, Operation.DESCRIBE_CLUSTER)
        return caller.is_node or (self._authorizer.may_do_all(caller.principal) and not self._is_kept_out(caller))

    def allowed_operations(
        self, caller: Caller, resource_type: ResourceType, name: str = ""
    ) -> frozenset[AclOperation]:
        """What the caller may do with a thing, of all that can be done with things of its type.

        Raises:
            BrokerNotAvailable, NotReady: this node does not know yet.
        """
        operations = OPERATIONS_OF[resource_type]
        if self.sees_all(caller):
            return frozenset(operations)
        return frozenset(operation for operation in operations if self._decide(caller, operation, resource_type, name))

    async def ask_for_allowed(
        self,
        caller: Caller,
        operation: Operation,
        names: Sequence[str],
        ask: Callable[[Sequence[str]], Awaitable[Sequence[Answer]]],
    ) -> list[Answer | LogClusterError]:
        """Ask about all that the caller may ask about at once; for each of the others, the refusal is the answer.

        Args:
            ask: answers in the order of its names; not called when none is left.
        """
        refused: dict[str, LogClusterError] = {}
        for name in names:
            try:
                self.check(caller, operation, name)
            except LogClusterError as error:
                refused[name] = error
        allowed = [name for name in names if name not in refused]
        answers = iter(await ask(allowed) if allowed else ())
        return [refused[name] if name in refused else next(answers) for name in names]

    def _is_known(self) -> bool:
        """Take the newest rules; False: this node does not know them yet."""
        rights = self._rights()
        if rights is not self._decided_by and rights is not None:
            self._authorizer.follow(rights)
            self._decided_by = rights
            self._decisions.clear()
            self._forget_mqtt_decisions()
        return rights is not None

    def _check_without_metadata(self, caller: Caller, operation: Operation) -> None:
        """Decide before the metadata are known: nodes have to come in, for without them they never will be."""
        if self.external_refusal(caller, operation) is not None:
            raise self._refuse(caller, operation, "")
        if operation is Operation.AUTHENTICATE or caller.is_node:
            return
        if operation is Operation.SEE_STATUS and not self._authorizer.must_authenticate(caller.principal):
            return
        if operation is not Operation.ACT_AS_NODE:
            # Who only looks for brokers learns that this one is starting; others have to look for brokers again.
            error_type = NotReady if operation is Operation.CONNECT else BrokerNotAvailable
            raise _metadata_not_loaded(error_type)
        if self._demands_proof:
            raise self._refuse(caller, operation, "")

    def _refuse(self, caller: Caller, operation: Operation, name: str) -> LogClusterError:
        if operation not in _LOOKING:
            self.audit_refusal(caller, operation.name.lower(), name)
        if (refusal := self.external_refusal(caller, operation)) is not None:
            return refusal
        if self._authorizer.must_authenticate(caller.principal) and operation is not Operation.ACT_AS_NODE:
            return _anonymous_refusal(operation)
        wanted, kind = NEEDS.get(operation, ((None, _CLUSTER),))[-1]
        if wanted is AclOperation.DESCRIBE:
            # The caller's other permissions let a client name the one that it needs; see `denials.restated`.
            allowed = [other.name for other in OPERATIONS_OF[kind] if self._decide(caller, other, kind, name)]
            return denial(caller.principal, wanted, kind, governing_resource(name), allowed=",".join(allowed))
        return _refusal(caller, operation, name)

    def _is_allowed(self, caller: Caller, operation: Operation, name: str) -> bool:
        if operation in _OF_MQTT:
            return self._is_allowed_in_mqtt(caller, operation, name)
        if len(name) > NAME_LENGTH_MAX:  # no valid name is so long, and the cache would keep it
            return self._judge(caller, operation, name)
        key = caller, operation, name
        decision = self._decisions.get(key)
        if decision is None:
            if len(self._decisions) >= DECISIONS_REMEMBERED_MAX:
                self._decisions.clear()
            decision = self._decisions[key] = self._judge(caller, operation, name)
        return decision

    def _is_allowed_in_mqtt(self, caller: Caller, operation: Operation, name: str) -> bool:
        if self._authorizer.is_open:
            name = ""  # it does not matter, so one decision serves all topics
        key = caller, operation, name
        decision = self._mqtt_decisions.get(key)
        if decision is None:
            if operation in _OF_FILTERS:  # asked once per subscription, so they would only displace topics
                return self._judge(caller, operation, name)
            if self._mqtt_decision_bytes >= MQTT_DECISION_BYTES_MAX:
                self._forget_mqtt_decisions()
            self._mqtt_decision_bytes += _MQTT_DECISION_OVERHEAD_BYTES + getsizeof(name) + getsizeof(caller.client_id)
            decision = self._mqtt_decisions[key] = self._judge(caller, operation, name)
        return decision

    def _forget_mqtt_decisions(self) -> None:
        self._mqtt_decisions.clear()
        self._mqtt_decision_bytes = 0

    def _judge(self, caller: Caller, operation: Operation, name: str) -> bool:
        if self.external_refusal(caller, operation) is not None:
            return False
        if operation is Operation.AUTHENTICATE or caller.is_node:
            return True
        if operation is Operation.ACT_AS_NODE or _writes_to_holding_queue(operation, name):
            return not self._demands_proof and self._authorizer.is_open
        if operation is Operation.CONNECT:
            return caller.principal != ANONYMOUS or self._authorizer.may_anything(_question(caller))
        if any(self._decide(caller, wanted, kind, name) for wanted, kind in NEEDS[operation]):
            return operation is not Operation.SHARE_MQTT or not self._authorizer.denies_part(
                _question(caller, AclOperation.READ, _MQTT_TOPIC, name)
            )
        return operation is Operation.IDEMPOTENT_WRITE and self._authorizer.may_with_any(
            _question(caller, AclOperation.WRITE)
        )

    def _decide(self, caller: Caller, operation: AclOperation, resource_type: ResourceType, name: str) -> bool:
        if self._is_kept_out(caller):
            return False
        name = CLUSTER_NAME if resource_type is _CLUSTER else name
        return self._authorizer.decide(_question(caller, operation, resource_type, name)).is_allowed


def _question(
    caller: Caller,
    operation: AclOperation = AclOperation.DESCRIBE,
    resource_type: ResourceType = _TOPIC,
    name: str = "",
) -> Question:
    return Question(
        principal=caller.principal,
        roles=caller.roles,
        host=caller.address,
        operation=operation,
        resource_type=resource_type,
        resource_name=name,
        client_id=caller.client_id,
    )


def _writes_to_holding_queue(operation: Operation, name: str) -> bool:
    """Only nodes may, because its records are routed without the checks of a publication."""
    return operation is Operation.WRITE_TOPIC and is_holding_topic(name)


def _metadata_not_loaded(error_type: type[LogClusterError]) -> LogClusterError:
    return error_type(
        "this node has not loaded the cluster's users and ACLs yet", hint="retry later, or connect to another node"
    )


def _anonymous_refusal(operation: Operation) -> LogClusterError:
    """Of the type that clients expect for the operation."""
    kind = NEEDS[operation][-1][1] if operation in NEEDS else _CLUSTER
    return DENIAL_TYPES[kind](
        "this node requires authentication, but the client is anonymous",
        principal=ANONYMOUS,
        hint="connect with a password, a token or a certificate. To create the first user: "
        "`logcluster --user __node --password-file SECRET_FILE user create NAME`",
    )


def _external_anonymous_refusal(operation: Operation) -> LogClusterError:
    kind = NEEDS[operation][-1][1] if operation in NEEDS else _CLUSTER
    return DENIAL_TYPES[kind](
        "external ports require authentication unless `external.allow_anonymous` is set, but the client is anonymous",
        principal=ANONYMOUS,
        hint="connect with a password, a token or a certificate. Create the first user through an internal port: "
        "`logcluster user create NAME`",
    )


def _refusal(caller: Caller, operation: Operation, name: str) -> LogClusterError:
    if operation is Operation.ACT_AS_NODE:
        return ClusterAuthorizationFailed(
            f"only cluster nodes may make this call, and {caller.principal} is not a node",
            principal=caller.principal,
            hint="no ACL grants this; nodes authenticate with the cluster secret or a node certificate",
        )
    if operation is Operation.CONNECT:
        return ClusterAuthorizationFailed(
            "this cluster requires authentication, but the client sent no credentials",
            reason=NO_CREDENTIALS,
            principal=caller.principal,
            hint="connect as a user, with a password or a token; see docs/security.md",
        )
    if operation is Operation.IDEMPOTENT_WRITE:
        return ClusterAuthorizationFailed(
            lacks(caller.principal, AclOperation.WRITE, "any topic"),
            principal=caller.principal,
            operation=AclOperation.IDEMPOTENT_WRITE.name,
            hint=grant_hint(caller.principal, AclOperation.WRITE, _TOPIC),
        )
    if operation is Operation.READ_TOPIC and name in HOLDING_TOPICS:
        return TopicAuthorizationFailed(
            lacks(caller.principal, AclOperation.READ, f"topic {name!r}, which contains records of all topics"),
            principal=caller.principal,
            operation=AclOperation.READ.name,
            hint="reading it requires the read permission on topic '*', and no ACL that denies read on any topic",
        )
    if _writes_to_holding_queue(operation, name):
        return TopicAuthorizationFailed(
            f"only brokers may write to {name!r}, which holds the messages of a delayed-message exchange",
            principal=caller.principal,
            hint="publish to the exchange with an AMQP client",
        )
    if operation is Operation.SHARE_MQTT:
        return TopicAuthorizationFailed(
            f"an ACL denies {caller.principal!r} some topics of the shared subscription",
            principal=caller.principal,
            operation=AclOperation.READ.name,
            hint="share a narrower filter, or remove the ACL that denies read",
        )
    wanted, kind = NEEDS[operation][-1]
    if kind is _MQTT_TOPIC:
        return mqtt_denial(caller.principal, caller.client_id, wanted, name)
    return denial(caller.principal, wanted, kind, governing_resource(name))
