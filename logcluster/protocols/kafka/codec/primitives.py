"""The field types of Kafka's protocol, for the hand-written codecs.

Older versions have fixed-size lengths. Flexible versions have tagged fields and compact lengths, which store the
length plus one so that 0 means null.
"""

from __future__ import annotations

from struct import Struct, error as struct_error
from typing import Final

Buffer = bytes | bytearray | memoryview

INT16: Final = Struct(">h")
INT32: Final = Struct(">i")
UUID_SIZE_BYTES: Final = 16
UNSIGNED_SIZE_BYTES_MAX: Final = 5
TEXT_SIZE_BYTES_MAX: Final = 2**15 - 1
"""As in Kafka, also where the length has room for more."""
TAGS_MAX: Final = 100
"""Of one structure; the protocol knows three at most."""
READ_ERRORS: Final = (IndexError, ValueError, struct_error)
"""What reading raises where the data ends too early, or is no such field."""


_SMALL: Final = [bytes([value]) for value in range(0x80)]


def read_unsigned(data: Buffer, position: int) -> tuple[int, int]:
    """An unsigned varint, and where the next field begins.

    Raises:
        IndexError: the data ends before.
        ValueError: it is longer than any can be.
    """
    value = data[position]
    if value < 0x80:
        return value, position + 1
    value &= 0x7F
    for index in range(1, UNSIGNED_SIZE_BYTES_MAX):
        byte = data[position + index]
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value, position + index + 1
    raise ValueError("a varint is too long")


def unsigned(value: int) -> bytes:
    """An unsigned varint."""
    if value < 0x80:
        return _SMALL[value]
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def after_tags(data: Buffer, position: int) -> int:
    """Where the next field begins, behind tagged fields that say nothing to us.

    Raises:
        IndexError, ValueError: as `read_unsigned`.
    """
    count, position = read_unsigned(data, position)
    if count > TAGS_MAX:
        raise ValueError(f"a structure has too many tagged fields ({count:,})")
    for _ in range(count):
        _, position = read_unsigned(data, position)
        size_bytes, position = read_unsigned(data, position)
        position += size_bytes
    return position


def long_text(size_bytes: int) -> ValueError:
    """The error for a string above `TEXT_SIZE_BYTES_MAX`."""
    return ValueError(f"a string has {size_bytes:,} bytes; the limit is {TEXT_SIZE_BYTES_MAX:,}")


class Reader:
    """Reads the fields of one message in order.

    Every method raises one of `READ_ERRORS` if the data is truncated or malformed.
    """

    __slots__ = ("data", "is_flexible", "position")

    def __init__(self, data: Buffer, position: int, *, is_flexible: bool) -> None:
        self.data = memoryview(data)
        self.position = position
        self.is_flexible = is_flexible

    def fields(self, layout: Struct) -> tuple[int, ...]:
        """Fields of fixed size."""
        values = layout.unpack_from(self.data, self.position)
        self.position += layout.size
        return values

    def _length(self, layout: Struct) -> int:
        """Of what follows; -1: it is null."""
        length: int
        position = self.position
        if self.is_flexible:
            length = self.data[position]
            if length < 0x80:
                self.position = position + 1
            else:
                length, self.position = read_unsigned(self.data, position)
            return length - 1
        self.position = position + layout.size
        fixed_length: int = layout.unpack_from(self.data, position)[0]
        return fixed_length

    def _take(self, size_bytes: int) -> memoryview:
        end = self.position + size_bytes
        if end > len(self.data):
            raise IndexError("a field is truncated")
        taken = self.data[self.position : end]
        self.position = end
        return taken

    def text(self) -> str | None:
        """A string; None: null."""
        length = self._length(INT16)
        if length > TEXT_SIZE_BYTES_MAX:
            raise long_text(length)
        return None if length < 0 else str(self._take(length), "utf-8")

    def name(self) -> str:
        """A string that cannot be null."""
        text = self.text()
        if text is None:
            raise ValueError("a required name is null")
        return text

    def nullable_size(self) -> int | None:
        """The length of an array; None: null. Each element takes at least one byte."""
        length = self._length(INT32)
        if length > len(self.data) - self.position:
            raise ValueError("an array length exceeds the size of the message")
        return None if length < 0 else length

    def size(self) -> int:
        """As `nullable_size`, but the length of null is 0."""
        return self.nullable_size() or 0

    def records(self) -> bytes | None:
        """Record batches, copied out; None: null."""
        length = self._length(INT32)
        return None if length < 0 else self._take(length).tobytes()

    def uuid(self) -> bytes:
        """The id of a topic."""
        return self._take(UUID_SIZE_BYTES).tobytes()

    def end_of_part(self) -> None:
        """Behind the last field of a structure."""
        if self.is_flexible:
            position = self.position
            self.position = after_tags(self.data, position) if self.data[position] else position + 1


def text(value: str | None, *, is_flexible: bool) -> bytes:
    """A string as it is written."""
    if value is None:
        return b"\x00" if is_flexible else b"\xff\xff"
    encoded = value.encode()
    return (unsigned(len(encoded) + 1) if is_flexible else INT16.pack(len(encoded))) + encoded


def size(length: int, *, is_flexible: bool) -> bytes:
    """The length of an array, or of records, as it is written; -1: null."""
    if not is_flexible:
        return INT32.pack(length)
    return _SMALL[length + 1] if length < 0x7F else unsigned(length + 1)
