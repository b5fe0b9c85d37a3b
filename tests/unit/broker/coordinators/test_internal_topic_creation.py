"""The creation of a coordinator's topic."""

from types import SimpleNamespace
from unittest import mock

import pytest

from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.core.metadata.image import EMPTY
from logcluster.model.errors import CoordinatorNotAvailable


async def test_a_broker_without_metadata_does_not_choose_the_replication_factor():
    controller = mock.AsyncMock()
    metadata = SimpleNamespace(image=EMPTY, wait_until=mock.AsyncMock())
    settings = InternalTopicSettings(partitions=1, replication_factor=3, voters=1)
    topic = InternalTopic("__state", settings, controller=controller, metadata=metadata)
    with pytest.raises(CoordinatorNotAvailable, match="not loaded"):
        await topic.locate(["payments"], str)
    controller.create_internal_topic.assert_not_called()
