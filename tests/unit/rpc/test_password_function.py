"""A password function is asked each time, and its faults are configuration errors."""

import base64

import pytest

from logcluster.model.errors import InvalidConfig
from logcluster.rpc.credentials import credentials_of, http_authorization


def test_each_use_gets_the_current_password():
    credentials = credentials_of(user="ann", password=iter(["old", "new"]).__next__)
    headers = [http_authorization(credentials) for _ in range(2)]
    assert [base64.b64decode(header.split()[1]) for header in headers] == [b"ann:old", b"ann:new"]


async def later():
    return "secret"


@pytest.mark.parametrize("function", [lambda: "", lambda: b"bytes", lambda: {}["secret"], later])
def test_a_faulty_function_is_reported_without_its_secret(function):
    with pytest.raises(InvalidConfig, match="password function") as caught:
        next(credentials_of(user="ann", password=function).proofs())
    assert "secret" not in str(caught.value)
