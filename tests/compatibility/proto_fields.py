"""The protobuf definitions as entries of the record, and the changes that they allow.

- The public package may only grow: programs use its names, and TypeScript imports its files.
- A stored message keeps every field number with its type. Each release keeps those of its predecessor, so the data of
  all releases stays readable.
- Nodes of the last release call the internal methods, so these keep their paths. A field of their messages may be
  removed if its number is reserved.

Names of internal fields and messages are not sent, and may change.

A field is `NUMBER:TYPE:NAME`. `[]` after the type marks a repeated field, `?` an optional one, and `|NAME` a oneof.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from compatibility import interface_record
from compatibility.interface_record import Entries
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet

INTERNAL = "internal.v1."
STORED_FILES = re.compile(r"file=\w*records")
STORED_MESSAGES = {
    INTERNAL + name
    for name in (
        *("CatalogEntry", "QueueRecordValue", "QueueStateValue"),
        *("SubscriptionCursor", "TransactToken"),  # kept by clients
    )
}
"""Those outside the files `*records.proto`. The messages of their fields count as stored too."""


def protos(root: Path) -> Entries:
    """Every message, enum and method, without the prefix `logcluster.`."""
    buf = Path(sys.executable).with_name("buf")
    command = [buf if buf.exists() else "buf", "build", "--exclude-source-info", "--exclude-imports", "--output", "-"]
    built = subprocess.run(command, cwd=root / "proto", stdout=subprocess.PIPE, check=True).stdout
    entries: Entries = {}
    for file in FileDescriptorSet.FromString(built).file:
        package, place = short(f".{file.package}"), f"file={Path(file.name).stem}"
        entries |= {name: [place, *facts] for name, facts in types(package, file.message_type, file.enum_type)}
        for service in file.service:
            for method in service.method:
                entries[f"{package}.{service.name}/{method.name}"] = [
                    place,
                    f"1:{short(method.input_type)}{'[]' * method.client_streaming}:request",
                    f"2:{short(method.output_type)}{'[]' * method.server_streaming}:response",
                ]
    return entries


def short(type_name: str) -> str:
    return type_name.removeprefix(".logcluster.")


def types(scope: str, messages: Any, enums: Any) -> Iterator[tuple[str, list[str]]]:
    for enum in enums:
        reserved = [f"{number}:reserved:" for span in enum.reserved_range for number in range(span.start, span.end + 1)]
        yield f"{scope}.{enum.name}", [f"{value.number}:value:{value.name}" for value in enum.value] + reserved
    for message in messages:
        name = f"{scope}.{message.name}"
        reserved = [f"{number}:reserved:" for span in message.reserved_range for number in range(span.start, span.end)]
        yield name, [f"{field.number}:{field_type(message, field)}:{field.name}" for field in message.field] + reserved
        yield from types(name, message.nested_type, message.enum_type)


def field_type(message: Any, field: Any) -> str:
    name = short(field.type_name) or FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    if field.label == field.LABEL_REPEATED:
        return f"{name}[]"
    if field.proto3_optional:
        return f"{name}?"
    return f"{name}|{message.oneof_decl[field.oneof_index].name}" if field.HasField("oneof_index") else name


def differences(recorded: Entries, current: Entries) -> Iterator[str]:
    public = {name: facts for name, facts in recorded.items() if not name.startswith(INTERNAL)}
    yield from interface_record.differences(public, current)
    internal = [name for name in recorded if name not in public]
    stored = [name for name in internal if name in STORED_MESSAGES or STORED_FILES.fullmatch(recorded[name][0])]
    methods = [name for name in internal if "/" in name]
    yield from (f"{name} is gone" for name in (*stored, *methods) if name not in current)
    yield from wire_differences(recorded, current, stored, is_stored=True)
    yield from wire_differences(recorded, current, internal, is_stored=False)


def wire_differences(recorded: Entries, current: Entries, names: list[str], *, is_stored: bool) -> Iterator[str]:
    """Compare the encodings of `names`, and follow their fields into messages that may have been renamed."""
    pairs = [(name, name) for name in names if name in current]
    for old_name, new_name in pairs:
        new_fields = fields(current[new_name])
        for number, (old_type, old_label) in fields(recorded[old_name]).items():
            new_type, new_label = new_fields.get(number, ("", ""))
            if new_type == "reserved":
                if is_stored and old_type != "reserved":
                    yield f"{old_name} lost field {number}, which stored data has"
            elif not new_type:
                yield f"{old_name} lost field {number} without reserving it"
            elif old_label == new_label and old_type in recorded and new_type in current:
                if (old_type, new_type) not in pairs:
                    pairs.append((old_type, new_type))
            elif (old_type, old_label) != (new_type, new_label):
                yield f"{old_name} changed field {number} from {old_type}{old_label} to {new_type}{new_label}"


def fields(facts: list[str]) -> dict[str, tuple[str, str]]:
    """The type and the label of each field, by number."""
    matches = (re.match(r"(-?\d+):([\w.]+)(\[\]|\?|\||)", fact) for fact in facts)
    return {match[1]: (match[2], match[3]) for match in matches if match}
