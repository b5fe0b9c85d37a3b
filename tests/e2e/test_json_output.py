"""The commands print the JSON fields, and return the exit codes, that the manual of the last release shows."""

import pytest
from compatibility import interface_record, json_shapes

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def test_the_released_fields_are_printed():
    differences = json_shapes.differences(interface_record.read("json-output"), json_shapes.collect())

    interface_record.check("json-output", differences)
