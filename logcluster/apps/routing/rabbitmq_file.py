"""Reads the JSON of `rabbitmqctl export_definitions` and of RabbitMQ's management plugin. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, Final, get_args

from logcluster.apps.apply.document import InvalidValueError
from logcluster.apps.apply.reading import decode
from logcluster.apps.routing.comparison import check_entry, predeclared
from logcluster.apps.routing.entries import CatalogEntry, EntryKey, EntryKind, ends_of, key_of
from logcluster.apps.routing.rabbitmq_items import Item, Omission
from logcluster.apps.routing.rabbitmq_policies import PolicyMode, fold_policies, part_omission, policy_of
from logcluster.apps.routing.rabbitmq_users import permission_omission, restricted_rights, user_omission
from logcluster.core.catalog.policies import KNOWN_KEYS, default_type_policy, with_default_type
from logcluster.core.catalog.validation import UNSUPPORTED_ARGUMENTS
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.routing.entries import RESERVED_PREFIX, Binding, Exchange, ExchangeType, NamedQueue

_NOT_SUPPORTED: Final = {
    "topic_permissions": ("topic permission", "ACLs do not restrict routing keys, so a restricted exchange is denied"),
    "global_parameters": ("global parameter", "there are no runtime parameters"),
}
_LISTS: Final = (
    "vhosts",
    "exchanges",
    "queues",
    "bindings",
    "users",
    "permissions",
    "policies",
    "parameters",
    *_NOT_SUPPORTED,
)
_DESCRIPTIVE_KEYS: Final = frozenset(
    {"rabbit_version", "rabbitmq_version", "product_name", "product_version", "rabbitmq_definition_format"}
    | {"original_cluster_name", "original_vhost_name", "explanation", "description", "metadata"}
)
PROBLEMS_MAX: Final = 1_000
"""A file with so many is not read further."""
_EXPORT_HINT: Final = "create the file with `rabbitmqctl export_definitions FILE`"


@dataclass(slots=True)
class DefinitionsFile:
    """What a file declares, what of it cannot be imported, and its mistakes."""

    entries: dict[EntryKey, CatalogEntry] = field(default_factory=dict)
    """In an order in which they can be declared."""
    omissions: list[Omission] = field(default_factory=list)
    folded: list[str] = field(default_factory=list)
    """Describes each policy that was turned into arguments."""
    problems: list[str] = field(default_factory=list)


def read_definitions(data: bytes, *, virtual_host: str | None, policies: PolicyMode | None) -> DefinitionsFile:
    """Read the export of a cluster or of one virtual host.

    Args:
        virtual_host: Where entries without a virtual host belong. Entries of other virtual hosts are left out.
        policies: What to do with policies instead of importing them.

    Raises:
        InvalidRequest: The file is not a definitions file at all.
    """
    return _Reader(_document(data), virtual_host, policies).read()


def _document(data: bytes) -> dict[str, Any]:
    try:
        text = decode(data)
        if not text.strip():
            raise InvalidRequest("the file is empty", hint=_EXPORT_HINT)
        document = json.loads(text, object_pairs_hook=_without_duplicates)
    except InvalidValueError as error:
        raise InvalidRequest(f"line {error.problem.line}: {error.problem.message}", hint=error.problem.hint) from None
    except json.JSONDecodeError as error:
        message = f"invalid JSON on line {error.lineno}, column {error.colno}: {error.msg}"
        raise InvalidRequest(message, hint=_EXPORT_HINT) from None
    except ValueError, RecursionError:
        raise InvalidRequest("invalid JSON: a value is nested too deeply or has too many digits") from None
    if not isinstance(document, dict) or not document.keys() & set(_LISTS):
        raise InvalidRequest("the file has none of vhosts, exchanges, queues and bindings", hint=_EXPORT_HINT)
    return document


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found and found[key] != value:
            raise InvalidRequest(f"an object in the file has two values for {key!r}", hint="merge them")
        found[key] = value
    return found


def _queue_type(value: object) -> str:
    kind = str(value or "classic").removeprefix("rabbit_").removesuffix("_queue")
    return "classic" if kind == "undefined" else kind


def _as_object(value: Any) -> dict[str, Any]:
    """Some releases write the value of a parameter as a list of pairs."""
    try:
        return dict(value)
    except TypeError, ValueError:
        raise InvalidRequest("the value and the definition of an operator policy must be objects") from None


class _Reader:
    def __init__(self, document: dict[str, Any], virtual_host: str | None, mode: PolicyMode | None) -> None:
        self._document = document
        self._selected = virtual_host
        original = document.get("original_vhost_name")
        self._default = original if virtual_host is None and isinstance(original, str) else virtual_host
        self._mode = mode
        self._default_types: dict[str, str] = {}
        self._file = DefinitionsFile()
        self._left_out: set[EntryKey] = set()
        self._other_hosts: set[str] = set()
        self._restricted: dict[tuple[str, str], dict[str, list[str]]] = {}
        """The exchanges with a topic permission, by user and virtual host, and then by right."""
        self._lacks_host = False

    def read(self) -> DefinitionsFile:
        file = self._file
        if self._default is not None and isinstance(metadata := self._document.get("metadata"), dict):
            self._default_type(self._default, metadata)
        self._each("vhosts", self._virtual_host, host_key="name")
        self._each("exchanges", self._exchange)
        self._each("queues", self._queue)
        self._each("bindings", self._binding)
        self._each("policies", self._policy)
        self._each("parameters", self._parameter)
        if self._mode == "fold":
            file.folded = fold_policies(file.entries, file.omissions)
        self._each("users", lambda item, _: file.omissions.append(user_omission(item)), host_key=None)
        self._each("topic_permissions", self._topic_permission)
        self._each("permissions", self._permission)
        for key, (kind, reason) in _NOT_SUPPORTED.items():
            # Only names are shown: the value of a parameter can contain a password.
            file.omissions += [Omission(kind, item.label(), reason) for item in self._items(key)]
        for key in sorted(self._document.keys() - {*_LISTS, *_DESCRIPTIVE_KEYS}):
            if self._document[key]:
                file.omissions.append(Omission("key", repr(key), "it is unknown or has no equivalent"))
        for host in sorted(self._other_hosts):
            file.omissions.append(Omission("virtual host", repr(host), "--vhost selects another one"))
        if self._other_hosts and not file.entries:
            file.problems.append(f"the file has no virtual host {self._selected!r}")
        if self._lacks_host:
            file.problems.append("the file does not say which virtual host its entries belong to; add --vhost NAME")
        order = get_args(EntryKind)
        file.entries = dict(sorted(file.entries.items(), key=lambda pair: order.index(pair[0].kind)))
        return file

    def _items(self, key: str) -> Iterator[Item]:
        items = self._document.get(key) or []
        if not isinstance(items, list):
            self._file.problems.append(f"{key} must be a list")
            return
        for index, values in enumerate(items):
            if len(self._file.problems) >= PROBLEMS_MAX:
                self._file.problems.append(f"{key} was not read from item {index} on, because of the problems above")
                return
            if isinstance(values, dict):
                yield Item(f"{key}[{index}]", values)
            else:
                self._file.problems.append(f"{key}[{index}] must be an object")

    def _each(self, key: str, read: Callable[[Item, str], None], *, host_key: str | None = "vhost") -> None:
        for item in self._items(key):
            try:
                if host_key is None:
                    read(item, "")
                elif host_key == "vhost" and item.values.get("vhost") is None:
                    if self._default is None:
                        self._lacks_host = True
                    else:
                        read(item, self._default)
                elif self._selected in (None, host := item.text(host_key)):
                    read(item, host)
                else:
                    self._other_hosts.add(host)
            except LogClusterError as error:
                self._file.problems.append(f"{item.place}: {error.message}")

    def _add(self, entry: CatalogEntry) -> None:
        key = key_of(entry)
        try:
            check_entry(entry)
        except LogClusterError as error:
            self._left_out.add(key)
            raise InvalidRequest(f"{key}: {error.message}") from None
        if self._file.entries.setdefault(key, entry) != entry:
            raise InvalidRequest(f"{key} is defined twice, with different attributes")
        self._file.entries.setdefault(key_of(key.virtual_host), key.virtual_host)

    def _leave_out(self, key: EntryKey, reason: str) -> None:
        self._left_out.add(key)
        self._file.omissions.append(Omission(key.kind, str(key).partition(" ")[2], reason))

    def _virtual_host(self, item: Item, host: str) -> None:
        self._add(host)
        metadata = item.values.get("metadata")
        values = item.values | (metadata if isinstance(metadata, dict) else {})
        if keys := [key for key in ("limits", "tags", "protected_from_deletion") if values.get(key)]:
            reason = f"a virtual host has no {', '.join(keys)}"
            self._file.omissions.append(Omission("settings", f"of virtual host {host!r}", reason))
        self._default_type(host, values)

    def _default_type(self, host: str, values: dict[str, Any]) -> None:
        kind = self._default_types[host] = _queue_type(values.get("default_queue_type"))
        if kind == "quorum" and self._mode is None:
            self._add(default_type_policy(host, kind))
        elif kind != "classic":
            reason = "a queue that clients declare without x-queue-type is a classic queue"
            self._file.omissions.append(Omission("default queue type", f"of virtual host {host!r}", reason))

    def _policy(self, item: Item, host: str, *, is_operator: bool = False) -> None:
        if self._mode == "skip":
            self._file.omissions.append(Omission("policy", item.label(), "--policies skip leaves it out"))
            return
        policy = policy_of(item, host, is_operator=is_operator)
        if unknown := policy.definition.keys() - KNOWN_KEYS:
            self._file.omissions.append(part_omission(policy, unknown))
        # Even without keys, it keeps the policies of lower priority from its entries.
        definition = {key: value for key, value in policy.definition.items() if key not in unknown}
        try:
            self._add(replace(policy, definition=definition))
        except InvalidRequest as error:
            raise InvalidRequest(f"{error.message}; correct it in the file, or add --policies skip") from None

    def _parameter(self, item: Item, host: str) -> None:
        if item.values.get("component") == "operator_policy":
            values = _as_object(item.values.get("value"))
            values["definition"] = _as_object(values.get("definition"))
            self._policy(Item(item.place, item.values | values), host, is_operator=True)
        else:  # only its name is shown, because the value can contain a password
            reason = "there are no runtime parameters, such as shovels, federation and limits"
            self._file.omissions.append(Omission("parameter", item.label(), reason))

    def _topic_permission(self, item: Item, host: str) -> None:
        for right in restricted_rights(item):
            self._restricted.setdefault((item.text("user"), host), {}).setdefault(right, []).append(
                item.text("exchange")
            )

    def _permission(self, item: Item, host: str) -> None:
        self._file.omissions.append(
            permission_omission(item, host, self._restricted.get((item.text("user"), host), {}))
        )

    def _arguments(self, key: EntryKey, item: Item) -> dict[str, Any] | None:
        """Return an entry's arguments, or leave the entry out if it needs a feature that does not exist."""
        arguments = item.table("arguments")
        if unsupported := UNSUPPORTED_ARGUMENTS.intersection(arguments):
            self._leave_out(key, f"its argument {min(unsupported)} is not supported")
            return None
        return arguments

    def _exchange(self, item: Item, host: str) -> None:
        key = EntryKey("exchange", host, item.text("name"))
        kind: Any = item.text("type", "direct")
        if predeclared(key):
            return
        if kind not in get_args(ExchangeType):
            self._leave_out(key, f"exchanges of type {kind!r} are not supported")
        elif key.name.startswith(RESERVED_PREFIX):
            self._leave_out(key, "its name is reserved")
        elif (arguments := self._arguments(key, item)) is not None:
            exchange = Exchange(
                virtual_host=host,
                name=key.name,
                type=kind,
                is_durable=item.flag("durable", default=True),
                is_auto_delete=item.flag("auto_delete"),
                is_internal=item.flag("internal"),
                arguments=arguments,
            )
            self._add(exchange)

    def _queue(self, item: Item, host: str) -> None:
        key = EntryKey("queue", host, item.text("name"))
        given = item.table("arguments").get("x-queue-type") or item.text("type", "")
        kind = _queue_type(given or self._default_types.get(host))
        if kind == "stream":
            self._leave_out(key, "streams are not supported over AMQP; use a topic")
        elif kind not in ("classic", "quorum"):
            self._leave_out(key, f"queues of type {kind!r} are not supported")
        elif item.flag("exclusive"):
            self._leave_out(key, "it is exclusive, so only its client can declare it")
        elif (arguments := self._arguments(key, item)) is not None:
            queue = NamedQueue(
                virtual_host=host,
                name=key.name,
                is_durable=item.flag("durable", default=True),
                is_auto_delete=item.flag("auto_delete"),
                arguments=arguments,
            )
            self._add(queue if self._mode else with_default_type(queue, kind))

    def _binding(self, item: Item, host: str) -> None:
        kind: Any = item.text("destination_type", "queue")
        if kind not in ("queue", "exchange"):
            raise InvalidRequest(f"destination_type must be queue or exchange, not {kind!r}")
        binding = Binding(
            virtual_host=host,
            source=item.text("source"),
            destination=item.text("destination"),
            destination_type=kind,
            routing_key=item.text("routing_key", ""),
            arguments=item.table("arguments"),
        )
        if not binding.source and kind == "queue" and binding.routing_key == binding.destination:
            return  # every queue has this binding
        for end in ends_of(binding):
            is_missing = end.kind == "exchange" and end.name.startswith(RESERVED_PREFIX) and not predeclared(end)
            # RabbitMQ exports the bindings of exclusive queues, but not those queues.
            is_missing |= end.kind == "queue" and "rabbit_version" in self._document and end not in self._file.entries
            if end in self._left_out or is_missing:
                self._leave_out(key_of(binding), f"{end.kind} {end.name!r} is not imported")
                return
        self._add(binding)
