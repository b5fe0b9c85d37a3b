"""An immutable map from small numbers to values, in chunks that successive versions share.

Changing one of ten thousand partitions copies one chunk and the list of chunks, not the whole map. Versions that share
a chunk do not differ in it, so comparing two costs what changed between them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, ValuesView
from typing import Final, TypeVar

V = TypeVar("V")

_CHUNK_BITS: Final = 4
"""Chunks of 16: a change copies one, and the garbage collector looks at what is in the copy."""
_CHUNK_SIZE: Final = 1 << _CHUNK_BITS
_IN_CHUNK: Final = _CHUNK_SIZE - 1

Chunk = Sequence[V | None]
"""The values under successive keys; None where there is none."""
_NOTHING: Final = (None,) * _CHUNK_SIZE


class ChunkedMap(Mapping[int, V]):
    """Equal to any mapping with the same items; values are never None. Iterates in order of keys within a chunk."""

    __slots__ = ("_chunks", "_size")

    def __init__(self, items: Mapping[int, V] | None = None) -> None:
        draft: ChunkedMapDraft[V] = ChunkedMapDraft()
        for key, value in ({} if items is None else items).items():
            draft[key] = value
        self._chunks: Mapping[int, Chunk[V]] = draft.chunks
        self._size = draft.size

    @staticmethod
    def of(draft: ChunkedMapDraft[V]) -> ChunkedMap[V]:
        """The next version; the draft must not be changed after."""
        made: ChunkedMap[V] = ChunkedMap.__new__(ChunkedMap)
        made._chunks, made._size = draft.chunks, draft.size
        return made

    @property
    def chunks(self) -> Mapping[int, Chunk[V]]:
        """The parts by number; one that is unchanged is the same object in the next version."""
        return self._chunks

    def __getitem__(self, key: int) -> V:
        value = self._chunks[key >> _CHUNK_BITS][key & _IN_CHUNK]
        if value is None:
            raise KeyError(key)
        return value

    def get(self, key: int, default: V | None = None) -> V | None:  # type: ignore[override]
        """The value, or `default`."""
        chunk = self._chunks.get(key >> _CHUNK_BITS)
        value = None if chunk is None else chunk[key & _IN_CHUNK]
        return default if value is None else value

    def __contains__(self, key: object) -> bool:
        return isinstance(key, int) and self.get(key) is not None

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[int]:
        for number, chunk in self._chunks.items():
            first = number << _CHUNK_BITS
            for place, value in enumerate(chunk):
                if value is not None:
                    yield first + place

    def values(self) -> ValuesView[V]:
        """The values, without a look-up for each."""
        return _Values(self)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, ChunkedMap) and self._chunks == other._chunks:
            return True
        return super().__eq__(other)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"ChunkedMap({dict(self.items())})"

    def changed_since(self, previous: ChunkedMap[V]) -> Iterator[V]:
        """Values that the previous version lacks or has otherwise."""
        return (value for _, value in self.items_changed_since(previous))

    def items_changed_since(self, previous: ChunkedMap[V]) -> Iterator[tuple[int, V]]:
        """As `changed_since`, with the keys."""
        for number, chunk in self._chunks.items():
            before = previous._chunks.get(number)
            if before is chunk:
                continue
            pairs = zip(chunk, _NOTHING if before is None else before, strict=True)
            for key, (value, known) in enumerate(pairs, number << _CHUNK_BITS):
                if value is not None and known is not value and known != value:
                    yield key, value

    def missing_from(self, other: ChunkedMap[V]) -> Iterator[V]:
        """Values under keys that the other version lacks."""
        for number, chunk in self._chunks.items():
            there = other._chunks.get(number, _NOTHING)
            if there is not chunk:
                yield from (
                    value for value, known in zip(chunk, there, strict=True) if value is not None and known is None
                )


class _Values(ValuesView[V]):
    """Values of a chunked map."""

    def __init__(self, mapping: ChunkedMap[V]) -> None:
        super().__init__(mapping)
        self._chunks = mapping.chunks

    def __iter__(self) -> Iterator[V]:
        for chunk in self._chunks.values():
            for value in chunk:
                if value is not None:
                    yield value


class ChunkedMapDraft[V]:
    """The next version of a map while it is written; copies a chunk when it first changes it.

    Attributes:
        chunks: all chunks, the base's own ones where nothing changed.
        size: how many values there are.
    """

    __slots__ = ("_own", "chunks", "size")

    def __init__(self, base: ChunkedMap[V] | None = None) -> None:
        self.chunks: dict[int, Chunk[V]] = {} if base is None else dict(base.chunks)
        self.size = 0 if base is None else len(base)
        self._own: dict[int, list[V | None]] = {}

    def get(self, key: int) -> V | None:
        """The value as written so far, or None."""
        chunk = self.chunks.get(key >> _CHUNK_BITS)
        return None if chunk is None else chunk[key & _IN_CHUNK]

    def __setitem__(self, key: int, value: V) -> None:
        number = key >> _CHUNK_BITS
        chunk = self._own.get(number)
        if chunk is None:
            chunk = self._own[number] = self.chunks[number] = list(self.chunks.get(number, _NOTHING))
        place = key & _IN_CHUNK
        if chunk[place] is None:
            self.size += 1
        chunk[place] = value
