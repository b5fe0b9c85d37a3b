"""A pydantic value is read back as it was sent, or refused."""

from dataclasses import dataclass
from typing import Annotated, Any

import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, Secret, SecretBytes, SecretStr, create_model
from support.client.fake_cluster import FakeCluster

from logcluster import InvalidConfig
from logcluster.codecs import codec_for

Revealed = Annotated[SecretStr, pydantic.PlainSerializer(SecretStr.get_secret_value, when_used="json")]


class Aliased(BaseModel):
    written: int = Field(serialization_alias="W")
    default: int = Field(0, serialization_alias="D")
    read: int = Field(0, validation_alias="R")
    path: int = Field(0, validation_alias=AliasPath("p", 0))
    type: int = Field(0, validation_alias=AliasChoices("t", "T"))


class ByName(BaseModel, validate_by_alias=False, validate_by_name=True):
    x: int = Field(0, alias="X")


@pydantic.dataclasses.dataclass
class Outer:
    inner: list[Aliased]
    x: int = Field(0, serialization_alias="X")


class Login(BaseModel):
    password: SecretStr


@dataclass
class Attempt:
    logins: list[Login]


class Open(BaseModel):
    annotated: Revealed | None
    decorated: SecretStr | None
    excluded: SecretStr | None = Field(None, exclude=True)
    other: Any = None

    @pydantic.field_serializer("decorated")
    def reveal(self, secret):
        return secret and secret.get_secret_value()


ALIASED = Aliased(written=1, default=2, R=3, p=[4], T=5)


@pytest.mark.parametrize(
    "value", [ALIASED, Outer([ALIASED], 6), ByName(x=1), Open(annotated="a", decorated="b", other="*" * 10)]
)
def test_a_model_round_trips(value):
    codec = codec_for(type(value))
    assert codec.decode(codec.encode(value)) == value


def test_serialization_aliases_are_written_and_validation_aliases_are_still_read():
    assert codec_for(Aliased).encode(ALIASED) == b'{"W":1,"D":2,"read":3,"path":4,"type":5}'
    assert codec_for(Aliased).decode(b'{"written":1,"default":2,"R":3,"p":[4],"t":5}') == ALIASED
    with pytest.raises(pydantic.ValidationError):
        Aliased(W=1)  # the class itself is unchanged


def test_a_value_that_cannot_be_read_back_is_refused():
    model = create_model("Reading", level=float, count=(pydantic.PositiveInt, 1))
    for value in (model(level=float("inf")), model.model_construct(level=1.0, count=0)):
        with pytest.raises(ValueError, match="could not be read back"):
            codec_for(model).encode(value)


@pytest.mark.parametrize(
    "form",
    [Login, Attempt, *(create_model("M", password=one) for one in (SecretBytes, Secret[int], list[SecretStr] | None))],
)
def test_a_type_whose_secrets_would_be_masked_is_refused(form):
    with pytest.raises(InvalidConfig, match=r"`password`.*asterisks") as caught:
        codec_for(form)
    assert "field_serializer" in caught.value.hint


def test_a_secret_in_an_untyped_field_is_refused():
    with pytest.raises(ValueError, match="asterisks") as caught:
        codec_for(Open).encode(Open(annotated=None, decorated=None, other={"a": [SecretStr("hunter2")]}))
    assert "hunter2" not in str(caught.value)


async def test_a_type_that_cannot_be_written_still_reads_the_records_of_others():
    cluster, private = FakeCluster(1), create_model("Private", x=(int, Field(exclude=True)))
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer() as producer:
        await producer.send("t", b'{"x": 1}')
        async with client.consumer("t", start="earliest", value_type=private) as consumer:
            assert (await anext(aiter(consumer))).value.x == 1
        with pytest.raises(InvalidConfig, match="is not written"):
            client.producer(value_type=private)
