"""The reference says what becomes of each property that a client may send."""

from pathlib import Path

from logcluster.core.mqtt.codec.packets import CONNACK
from logcluster.core.mqtt.codec.properties import DEFINITIONS, Property


def test_every_property_from_clients_is_listed() -> None:
    page = (Path(__file__).parents[5] / "docs/reference/mqtt-compatibility.md").read_text()
    table = page.partition("### Properties from clients")[2].partition("##")[0].upper().replace(" ", "_")
    assert [one.name for one in Property if DEFINITIONS[one][1] != (CONNACK,) and one.name not in table] == []
