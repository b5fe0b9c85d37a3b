"""Clients learn from ApiVersions which kind of transactions they may use."""

from __future__ import annotations

import pytest
from kafka.protocol.metadata import ApiVersionsResponse

from logcluster.model.caller import NOBODY
from logcluster.protocols.kafka.api_versions import API_VERSIONS, TRANSACTION_FEATURE, ApiVersions
from logcluster.protocols.kafka.requests import Answer, Request


@pytest.mark.parametrize("version", range(5))
def test_the_newer_transaction_protocol_is_advertised(version: int) -> None:
    answers: list[Answer] = []
    ApiVersions([], cluster_id="c", broker_id=1).answer(
        Request(API_VERSIONS, version, 1, NOBODY, b"", 0), answers.append
    )
    (answer,) = answers
    assert isinstance(answer, tuple)
    response = ApiVersionsResponse.decode(b"".join(answer), version=version)
    assert [(key.api_key, key.max_version) for key in response.api_keys] == [(18, API_VERSIONS.version_max)]
    if version < 3:
        return
    (supported,), (in_use,) = response.supported_features, response.finalized_features
    assert (supported.name, supported.min_version, supported.max_version) == (TRANSACTION_FEATURE, 1, 2)
    assert (in_use.name, in_use.min_version_level, in_use.max_version_level) == (TRANSACTION_FEATURE, 2, 2)
    assert response.finalized_features_epoch == 2
