"""The JSON codec for pydantic's models. Importing this module imports pydantic."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from pydantic import TypeAdapter, ValidationError

from logcluster.codecs.fidelity import Shape
from logcluster.codecs.forms import type_name
from logcluster.codecs.large_integers import exact_decoder
from logcluster.codecs.numbers import NULL, non_finite_in
from logcluster.codecs.pydantic_schemas import (
    MASK,
    check_readable,
    has_serializers,
    masked_fields,
    reading_validator,
    secrets_in,
)
from logcluster.model.errors import InvalidConfig

_BYTES_HINT: Final = (
    'for binary data, give the model `model_config = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")`'
)
_SECRET_HINT: Final = (
    "to store the secret as plain text, give the field a `@field_serializer` that returns `get_secret_value()`; "
    "to leave it out, give it a default and `Field(exclude=True)`"
)


class PydanticCodec:
    """JSON that passes through pydantic's validators and serializers.

    Args:
        check: raises if a value has the wrong class.

    Raises:
        InvalidConfig: pydantic would mask a field.
    """

    def __init__(self, form: Any, check: Callable[[object], None]) -> None:
        self._adapter: TypeAdapter[Any] = TypeAdapter(form)
        if hasattr(self._adapter, "rebuild"):  # from pydantic 2.10
            self._adapter.rebuild(raise_errors=True)
        if (name := next(masked_fields(self._adapter.core_schema), None)) is not None:
            raise InvalidConfig(
                f"`{name}` in {type_name(form)} is a secret, which pydantic would write as asterisks", hint=_SECRET_HINT
            )
        self.check_writable = partial(check_readable, self._adapter.core_schema, type_name(form), is_json=True)
        self._serialize = (
            partial(self._adapter.dump_python, mode="json", round_trip=True, warnings=False)
            if has_serializers(self._adapter.core_schema)
            else None
        )
        self._check = check
        self._shape = Shape(form)
        self._decode: Callable[[bytes], Any] = reading_validator(self._adapter).validate_json
        self.decode = exact_decoder(
            self._decode, partial(self._adapter.dump_python, mode="json", by_alias=True, warnings=False)
        )

    def encode(self, value: Any, /) -> bytes:
        self._check(value)
        try:
            data = self._adapter.dump_json(value, by_alias=True, round_trip=True, warnings="error")
        except ValueError as error:
            if "utf-8 sequence" not in str(error) and "utf-8 byte sequence" not in str(error):
                raise
            raise ValueError(f"a `bytes` field is not UTF-8 text; {_BYTES_HINT}") from error
        try:
            read = self._decode(data)
        except ValidationError as error:
            reasons = (f"{'.'.join(map(str, one['loc'])) or 'the value'}: {one['msg']}" for one in error.errors()[:5])
            raise ValueError(f"the value could not be read back from its JSON: {'; '.join(reasons)}") from None
        # The type does not show a secret in a field of type `Any`, or behind a serializer that passes it on.
        if MASK in data and secrets_in(self._plain(value)) != secrets_in(self._plain(read)):
            raise ValueError(f"a secret would be written as asterisks; {_SECRET_HINT}")
        if NULL in data and (sent := non_finite_in(self._plain(value))):
            kept = non_finite_in(self._plain(read))  # a model may have its own form for them
            if len(kept) < len(sent):
                raise next((number for number in sent if number not in kept), sent[0]).error()
        self._shape.check(value, read, serialize=self._serialize)
        return data

    def _plain(self, value: Any) -> object:
        return self._adapter.dump_python(value, round_trip=True, warnings=False)
