"""Reads the `amqp` section of a file. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import count
from typing import Any, Final, Protocol, get_args

from logcluster.apps.apply import values
from logcluster.apps.apply.document import Entry, InvalidValueError, Items, Node, Table
from logcluster.apps.apply.spec import AmqpSpec, Spec
from logcluster.apps.routing.comparison import check_entry
from logcluster.apps.routing.entries import CatalogEntry, key_of
from logcluster.model.routing.entries import Binding, Exchange, ExchangeType, FieldValue, NamedQueue, Policy
from logcluster.model.routing.table_json import table_from_plain

NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,30})(\.[0-9]+)?([eE][+-][0-9]{1,3})?\Z")
"""An argument of this form is a number, unless it is quoted."""
_VALUES_MAX: Final = 10_000
"""In one entry's arguments. Aliases could multiply a small file's values without end."""
_QUEUE_KEYS: Final = ("durable", "auto_delete", "arguments")
_EXCHANGE_KEYS: Final = ("type", "internal", *_QUEUE_KEYS)
_BINDING_KEYS: Final = ("source", "queue", "exchange", "routing_key", "arguments")
Fields = Mapping[str, Entry]


class ReadFields(Protocol):
    """Returns the known keys of a mapping that have a value, and records the others as mistakes."""

    def __call__(self, node: Node, what: str, known: Sequence[str], *, allows_null: bool = True) -> Fields: ...


class AmqpValidator:
    """Adds the valid entries to a `Spec`.

    Args:
        collecting: Records a mistake in its block, and continues after it.
    """

    def __init__(
        self, spec: Spec, fields: ReadFields, collecting: Callable[[int], AbstractContextManager[None]]
    ) -> None:
        self._spec = spec
        self._fields = fields
        self._collecting = collecting

    def virtual_host(self, host: str, entry: Entry) -> None:
        readers: dict[str, Callable[[str, str, Node], CatalogEntry]] = {
            "exchanges": self._exchange,
            "queues": self._queue,
            "policies": self._policy,
            "operator_policies": partial(self._policy, is_operator=True),
        }
        fields = self._fields(entry.value, f"virtual host {values.shown(host)}", (*readers, "bindings"))
        with self._collecting(entry.line):
            self._add(host, entry.line)
            for key, (line, node) in fields.items():
                self._spec.amqp_lists.add((host, key.replace("policies", "policy").removesuffix("s")))
                with self._collecting(line):
                    if key == "bindings":
                        for item in values.items_of(node, key):
                            with self._collecting(item.line):
                                self._add(self._binding(host, item), item.line)
                        continue
                    for name, item_entry in values.entries_of(node, key).items():
                        with self._collecting(item_entry.line):
                            self._add(readers[key](host, name, item_entry.value), item_entry.line)

    def _add(self, entry: CatalogEntry, line: int) -> None:
        check_entry(entry)
        key = key_of(entry)
        if key in self._spec.amqp and key.kind not in ("vhost", "binding"):
            raise InvalidValueError(line, f"{key} is already defined on line {self._spec.amqp[key].line}")
        self._spec.amqp.setdefault(key, AmqpSpec(line=line, entry=entry))

    def _exchange(self, host: str, name: str, node: Node) -> CatalogEntry:
        fields = self._fields(node, f"exchange {values.shown(name)}", _EXCHANGE_KEYS)
        kind: Any = _text(fields, "type", "direct")
        if kind not in (kinds := get_args(ExchangeType)):
            message = f"unknown exchange type {values.shown(kind)}"
            raise InvalidValueError(fields["type"].line, message, values.suggestion(kind, kinds))
        return Exchange(
            virtual_host=host,
            name=name,
            type=kind,
            is_durable=_flag(fields, "durable", default=True),
            is_auto_delete=_flag(fields, "auto_delete"),
            is_internal=_flag(fields, "internal"),
            arguments=_arguments(fields),
        )

    def _queue(self, host: str, name: str, node: Node) -> CatalogEntry:
        fields = self._fields(node, f"queue {values.shown(name)}", _QUEUE_KEYS)
        return NamedQueue(
            virtual_host=host,
            name=name,
            is_durable=_flag(fields, "durable", default=True),
            is_auto_delete=_flag(fields, "auto_delete"),
            arguments=_arguments(fields),
        )

    def _policy(self, host: str, name: str, node: Node, *, is_operator: bool = False) -> CatalogEntry:
        fields = self._fields(node, f"policy {values.shown(name)}", ("pattern", "apply_to", "priority", "definition"))
        if not fields.keys() >= {"pattern", "definition"}:
            raise InvalidValueError(node.line, "a policy needs a pattern and a definition")
        if not re.fullmatch(r"-?[0-9]{1,19}", priority := _text(fields, "priority", "0")):
            raise InvalidValueError(fields["priority"].line, "priority must be an integer")
        target: Any = _text(fields, "apply_to", "all")
        return Policy(
            virtual_host=host,
            name=name,
            pattern=_text(fields, "pattern"),
            apply_to=target,
            priority=int(priority),
            definition=_arguments(fields, "definition"),
            is_operator=is_operator,
        )

    def _binding(self, host: str, node: Node) -> Binding:
        # In YAML, `routing_key: #` is a comment, which must not turn into the empty key.
        fields = self._fields(node, "a binding", _BINDING_KEYS, allows_null=False)
        if "source" not in fields or ("queue" in fields) == ("exchange" in fields):
            raise InvalidValueError(node.line, "a binding needs a source, and either a queue or an exchange")
        return Binding(
            virtual_host=host,
            source=_text(fields, "source"),
            destination=_text(fields, "queue" if "queue" in fields else "exchange"),
            destination_type="queue" if "queue" in fields else "exchange",
            routing_key=_text(fields, "routing_key"),
            arguments=_arguments(fields),
        )


def _text(fields: Fields, key: str, default: str = "") -> str:
    return values.text_of(fields[key].value, key) if key in fields else default


def _flag(fields: Fields, key: str, *, default: bool = False) -> bool:
    return values.boolean_of(fields[key].value, key) if key in fields else default


def _arguments(fields: Fields, field: str = "arguments") -> dict[str, FieldValue]:
    """Arguments have no schema, so here the form of a value decides its type."""
    counter = count()

    def plain(node: Node, key: str) -> object:
        if next(counter) == _VALUES_MAX:
            raise InvalidValueError(fields[field].line, f"the arguments have more than {_VALUES_MAX:,} values")
        if isinstance(node, Table):
            return {name: plain(entry.value, name) for name, entry in node.entries.items()}
        if isinstance(node, Items):
            return [plain(item, key) for item in node.items]
        if node.is_blank:
            raise InvalidValueError(node.line, f"argument {values.shown(key)} has no value", 'write "" or null')
        if node.text is None or node.is_quoted:
            return node.text
        if node.text.lower() in ("true", "false"):
            return node.text.lower() == "true"
        if (number := NUMBER.match(node.text)) is None:
            return node.text
        if not (number[1] or number[2]):
            return int(node.text)
        value = float(node.text)
        # Helm writes large integers with an exponent.
        is_setting = key.startswith("x-") or field == "definition"
        return int(value) if number[2] and is_setting and value.is_integer() else value

    entries = values.entries_of(fields[field].value, field) if field in fields else {}
    return table_from_plain({name: plain(entry.value, name) for name, entry in entries.items()})
