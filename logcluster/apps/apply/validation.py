"""Turns documents into a `Spec`, and collects every mistake that can be found without a cluster. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import product
from typing import Final, TypeVar

from logcluster.apps.apply import values
from logcluster.apps.apply.amqp_validation import AmqpValidator
from logcluster.apps.apply.document import Entry, InvalidValueError, Node, Problem, Table, is_null
from logcluster.apps.apply.spec import Kind, QueueSpec, QuotaSpec, Spec, TopicSpec, UserSpec
from logcluster.apps.apply.values import shown, suggestion
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.core.rights import scram
from logcluster.core.rights.quotas import quota_key
from logcluster.model import rights_checks
from logcluster.model.error_reasons import (
    WRONG_QUOTA_ENTITY,
)
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX, REPLICATION_FACTOR_MAX, ROLES_PER_USER_MAX
from logcluster.model.names import check_group_id, check_topic_name, refuse_internal
from logcluster.model.principals import principal_key
from logcluster.model.rights import (
    ANY,
    CLUSTER_NAME,
    OPERATIONS_OF,
    QUOTA_NAMES,
    Acl,
    AclOperation,
    PatternType,
    Permission,
    QuotaKey,
    ResourceType,
    kind_text,
)

Value = TypeVar("Value")
Fields = Mapping[str, Entry]
ReadPassword = Callable[[str, str], str]
"""Given `password_file` or `password_env` and its value, returns the password or raises a `LogClusterError`."""

RESOURCE_KEYS: Final = {
    "topic": ResourceType.TOPIC,
    "group": ResourceType.GROUP,
    "transactional_id": ResourceType.TRANSACTIONAL_ID,
    "mqtt_topic": ResourceType.MQTT_TOPIC,
}
_PASSWORD_KEYS: Final = ("password_file", "password_env")
_TOPIC_KEYS: Final = ("partitions", "replication_factor", "config")
_USER_KEYS: Final = (*_PASSWORD_KEYS, "no_password", "super_user", "roles")
_ACL_LISTS: Final = ("principal", "operation", *RESOURCE_KEYS)
_ACL_KEYS: Final = (*_ACL_LISTS, *(f"{key}s" for key in _ACL_LISTS), "cluster", "prefix", "host", "deny")
_OPERATIONS: Final = {
    operation.name.lower().replace("_", "-"): operation
    for operation in AclOperation
    if operation is not AclOperation.CLUSTER_ACTION
}
_HINTS: Final = {
    "password": "passwords cannot be written in this file; use password_file or password_env",
    "replicas": "did you mean replication_factor?",
    "permission": "an ACL allows its operations, unless it has `deny: true`",
    **dict.fromkeys(CONFIG_KEYS, "the settings of a topic belong under its `config` key"),
}


def validate(documents: Iterable[Node], read_password: ReadPassword, problems: list[Problem]) -> Spec:
    """Return the valid parts of the documents, and add their mistakes to `problems`."""
    validator = _Validator(read_password, problems)
    for document in documents:
        validator.add(document)
    return validator.spec


class _Validator:
    def __init__(self, read_password: ReadPassword, problems: list[Problem]) -> None:
        self.spec = Spec()
        self._read_password = read_password
        self._problems = problems
        self._defined: dict[tuple[Kind, object], int] = {}

    def add(self, document: Node) -> None:
        named: dict[Kind, Callable[[str, Entry], None]] = {
            Kind.TOPICS: self._topic,
            Kind.USERS: self._user,
            Kind.QUEUES: self._queue,
            Kind.AMQP: AmqpValidator(self.spec, self._fields, self._collecting).virtual_host,
        }
        listed = {Kind.ACLS: self._acl, Kind.QUOTAS: self._quota}
        if isinstance(document, Table):
            kept = {key: entry for key, entry in document.entries.items() if not key.startswith("x-")}
            document = Table(document.line, kept)
        fields = self._fields(document, "the file", (*Kind, "partial"))
        if self._get(fields, "partial", values.boolean_of):
            self.spec.partial_line = fields["partial"].line
        for kind in (kind for kind in Kind if kind in fields):
            line, node = fields[kind]
            with self._collecting(line):
                if kind in named:
                    for name, entry in values.entries_of(node, kind).items():
                        named[kind](name, entry)
                else:
                    for item in values.items_of(node, kind):
                        listed[kind](item)
                self.spec.kinds.setdefault(kind, line)

    @contextmanager
    def _collecting(self, line: int) -> Iterator[None]:
        """Record a mistake in the block, and continue after it."""
        try:
            yield
        except InvalidValueError as error:
            self._problems.append(error.problem)
        except LogClusterError as error:
            self._problems.append(Problem(line, error.message, error.hint))

    def _fields(self, node: Node, what: str, known: Sequence[str], *, allows_null: bool = True) -> Fields:
        """The known keys of a mapping that have a value."""
        found = {}
        with self._collecting(node.line):
            for key, entry in values.entries_of(node, what).items():
                if key not in known:
                    hint = _HINTS.get(key) or suggestion(key, known)
                    if what.startswith("topic") and isinstance(entry.value, Table) and not values.closest(key, known):
                        hint += '; in TOML, a name with dots needs quotes, as in [topics."orders.eu"]'
                    self._problems.append(Problem(entry.line, f"unknown key {shown(key)} in {what}", hint))
                elif not is_null(entry.value):
                    found[key] = entry
                elif not allows_null:
                    self._problems.append(Problem(entry.line, f"{key} has no value", "add one, or remove the key"))
        return found

    def _get(self, fields: Fields, key: str, read: Callable[[Node, str], Value]) -> Value | None:
        """The value of a key; None if it is absent or invalid."""
        value = None
        if key in fields:
            with self._collecting(fields[key].line):
                value = read(fields[key].value, key)
        return value

    def _define(self, kind: Kind, identity: object, what: str, line: int) -> None:
        """Reject a second definition, which can be in another document or have another spelling."""
        if (kind, identity) in self._defined:
            raise InvalidValueError(line, f"{what} is already defined on line {self._defined[kind, identity]}")
        self._defined[kind, identity] = line

    def _settings(
        self, node: Node, what: str, keys: Mapping[str, ConfigKey], lines: dict[str, int]
    ) -> dict[str, str | None]:
        config: dict[str, str | None] = {}
        with self._collecting(node.line):
            for name, (line, value) in _flattened(values.entries_of(node, what), keys, ""):
                with self._collecting(line):
                    if name not in keys:
                        raise InvalidValueError(line, f"unknown setting {shown(name)}", suggestion(name, keys))
                    if name in lines:
                        raise InvalidValueError(line, f"{name!r} is already defined on line {lines[name]}")
                    lines[name] = line
                    config[name] = values.setting_of(value, keys[name])
        return config

    def _topic(self, name: str, entry: Entry) -> None:
        what = f"topic {shown(name)}"
        fields = self._fields(entry.value, what, _TOPIC_KEYS)
        lines = _lines(fields)
        count_of = values.count_of
        topic = TopicSpec(
            line=entry.line,
            lines=lines,
            partitions=self._get(fields, "partitions", partial(count_of, count_max=PARTITIONS_PER_TOPIC_MAX)),
            replication_factor=self._get(
                fields, "replication_factor", partial(count_of, count_max=REPLICATION_FACTOR_MAX)
            ),
            config=self._settings(fields["config"].value, "config", CONFIG_KEYS, lines) if "config" in fields else {},
        )
        with self._collecting(entry.line):
            check_topic_name(name)
            refuse_internal(name, hint="remove it from the file; `logcluster topic alter` changes its settings")
            self._define(Kind.TOPICS, name, what, entry.line)
            self.spec.topics[name] = topic

    def _queue(self, group: str, entry: Entry) -> None:
        what = f"the queue policy of {shown(group)}"
        lines: dict[str, int] = {}
        config = self._settings(entry.value, what, GROUP_CONFIG_KEYS, lines)
        with self._collecting(entry.line):
            check_group_id(group)
            self._define(Kind.QUEUES, group, what, entry.line)
            self.spec.queues[group] = QueueSpec(line=entry.line, lines=lines, config=config)

    def _user(self, name: str, entry: Entry) -> None:
        what, problem_count = f"user {shown(name)}", len(self._problems)
        fields = self._fields(entry.value, what, _USER_KEYS)
        no_password = bool(self._get(fields, "no_password", values.boolean_of))
        passwords = [self._get(fields, key, self._password) for key in _PASSWORD_KEYS if key in fields]
        if len(passwords) + no_password > 1:
            message = f"{what} may have only one of password_file, password_env and no_password"
            self._problems.append(Problem(entry.line, message))
        user = UserSpec(
            line=entry.line,
            lines=_lines(fields),
            password=passwords[0] if len(passwords) == 1 else None,
            no_password=no_password and not passwords,
            super_user=self._get(fields, "super_user", values.boolean_of),
            roles=self._get(fields, "roles", _roles),
            is_complete=len(self._problems) == problem_count,
        )
        with self._collecting(entry.line):
            rights_checks.check_user_name(name)
            if passwords and not scram.is_name(name):
                message = f"the name of {what} has characters that password authentication does not support"
                raise InvalidValueError(entry.line, message, "printable ASCII always works")
            self._define(Kind.USERS, principal_key(name), what, entry.line)
            self.spec.users[name] = user

    def _password(self, node: Node, key: str) -> str:
        password = self._read_password(key, values.text_of(node, key))
        scram.verifier_of(password, scram.SHA_256, salt=b"check", iterations=1)
        return password

    def _acl(self, node: Node) -> None:
        problem_count = len(self._problems)
        # An empty `deny` or `host`, as from an unset template variable, must not widen the ACL.
        fields = self._fields(node, "an ACL", _ACL_KEYS, allows_null=False)

        def both(key: str, read: Callable[[Node, str], Sequence[Value]]) -> list[Value]:
            return [value for form in (key, f"{key}s") for value in self._get(fields, form, read) or ()]

        principals, operations = both("principal", values.texts_of), both("operation", _operations)
        resources = [(kind, name) for key, kind in RESOURCE_KEYS.items() for name in both(key, values.texts_of)]
        if self._get(fields, "cluster", values.boolean_of):
            resources.append((ResourceType.CLUSTER, CLUSTER_NAME))
        is_prefix = self._get(fields, "prefix", values.boolean_of)
        host = self._get(fields, "host", values.text_of)
        host = ANY if host is None else rights_checks.canonical_address(host)
        permission = Permission.DENY if self._get(fields, "deny", values.boolean_of) else Permission.ALLOW
        if len(self._problems) > problem_count:
            return
        with self._collecting(node.line):
            if not (principals and operations and resources):
                missing = "a principal" if not principals else "an operation" if not operations else "a resource"
                hint = f"an ACL needs principal, operation, and one of {', '.join(RESOURCE_KEYS)} and cluster"
                raise InvalidValueError(node.line, f"the ACL lacks {missing}", hint)
            for who, (operation, kind, name) in product(principals, _pairs(operations, resources, node.line)):
                pattern = PatternType.PREFIXED if is_prefix and kind != ResourceType.CLUSTER else PatternType.LITERAL
                acl = Acl(rights_checks.full_principal(who), host, permission, operation, kind, pattern, name)
                with self._collecting(node.line):
                    rights_checks.check_new_acl(acl)
                    self.spec.acls.setdefault(acl, node.line)

    def _quota(self, node: Node) -> None:
        problem_count = len(self._problems)
        fields = self._fields(node, "a quota", (*QuotaKey._fields, *QUOTA_NAMES), allows_null=False)
        key = QuotaKey(*(self._get(fields, part, _entity) for part in QuotaKey._fields))
        is_key_valid = len(self._problems) == problem_count
        numbers = {name: self._get(fields, name, values.number_of) for name in QUOTA_NAMES if name in fields}
        if not is_key_valid:
            return
        valid: dict[str, float] = {}
        for name, number in numbers.items():
            with self._collecting(fields[name].line):
                if number is not None:
                    _check_quota(key, name, float(number), fields[name].line)
                    valid[name] = float(number)
        with self._collecting(node.line):
            if not numbers:
                raise InvalidValueError(node.line, "the quota has no value", f"add one of {', '.join(QUOTA_NAMES)}")
            self._define(Kind.QUOTAS, quota_key(key), "the quota of this entity", node.line)
            self.spec.quotas[key] = QuotaSpec(line=node.line, lines=_lines(fields), values=valid)


def _lines(fields: Fields) -> dict[str, int]:
    return {key: entry.line for key, entry in fields.items()}


def _flattened(entries: Fields, keys: Mapping[str, ConfigKey], prefix: str) -> Iterator[tuple[str, Entry]]:
    """Join nested keys with dots: TOML and `helm --set` both read `retention.ms` as two keys."""
    for key, entry in entries.items():
        name = prefix + key
        if isinstance(entry.value, Table) and any(known.startswith(f"{name}.") for known in keys):
            yield from _flattened(entry.value.entries, keys, f"{name}.")
        else:
            while name not in keys and isinstance(entry.value, Table) and len(entry.value.entries) == 1:
                ((key, entry),) = entry.value.entries.items()
                name += f".{key}"
            yield name, entry


def _roles(node: Node, key: str) -> tuple[str, ...]:
    roles = tuple(dict.fromkeys(values.texts_of(node, key)))
    for role in roles:
        rights_checks.check_role(role)
    if len(roles) > ROLES_PER_USER_MAX:
        raise InvalidValueError(node.line, f"a user may have at most {ROLES_PER_USER_MAX} roles, not {len(roles)}")
    return roles


def _operations(node: Node, key: str) -> list[AclOperation]:
    """Read `read`, `read,write`, and Kafka's `DescribeConfigs`."""
    known = {word.replace("-", ""): operation for word, operation in _OPERATIONS.items()}
    found: list[AclOperation] = []
    for word in (part.strip() for text in values.texts_of(node, key) for part in text.split(",")):
        operation = known.get(word.lower().replace("-", "").replace("_", ""))
        if operation is None:
            raise InvalidValueError(node.line, f"unknown operation {shown(word)}", suggestion(word, _OPERATIONS))
        found.append(operation)
    return found


def _pairs(
    operations: Sequence[AclOperation], resources: Sequence[tuple[ResourceType, str]], line: int
) -> list[tuple[AclOperation, ResourceType, str]]:
    """Each operation with each resource that supports it, as in `logcluster acl add`."""
    pairs = [
        (operation, kind, name)
        for (kind, name), operation in product(resources, dict.fromkeys(operations))
        if operation is AclOperation.ALL or operation in OPERATIONS_OF[kind]
    ]
    for kind in dict.fromkeys(kind for kind, _ in resources):
        if all(used is not kind for _, used, _ in pairs):
            supported = ", ".join(word for word, one in _OPERATIONS.items() if one in OPERATIONS_OF[kind])
            message = f"none of the ACL's operations applies to {kind_text(kind, with_article=True)}"
            raise InvalidValueError(line, message, f"use one of {supported}, all")
    for word, operation in _OPERATIONS.items():
        if operation in operations and all(used is not operation for used, _, _ in pairs):
            raise InvalidValueError(line, f"operation {word} applies to none of the ACL's resources")
    return pairs


def _entity(node: Node, key: str) -> str:
    text = values.text_of(node, key)
    if not text:
        raise InvalidValueError(node.line, f"{key} must not be empty", "use '*' for the default quota")
    return "" if text == ANY else rights_checks.canonical_address(text) if key == "address" else text


def _check_quota(key: QuotaKey, name: str, value: float, line: int) -> None:
    try:
        rights_checks.check_new_quota(key, name, value)
    except LogClusterError as error:
        # The API's hint is about empty names, which are '*' here.
        is_about_entity = error.facts.get("reason") == WRONG_QUOTA_ENTITY
        hint = f"the entity's keys are {', '.join(QuotaKey._fields)}" if is_about_entity else ""
        raise InvalidValueError(line, error.message, hint) from None
