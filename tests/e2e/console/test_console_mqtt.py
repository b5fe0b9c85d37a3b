"""The MQTT pages in a browser."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest
from playwright.async_api import expect
from support.console import MARKUP, check_page
from support.mqtt_socket import mqtt_socket

from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.properties import Property
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]
KEPT = {Property.SESSION_EXPIRY: 7_200}


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(brokers=1, settings={"mqtt": {"queued_messages_max": 50}}) as running:
        yield running


async def test_from_empty_mqtt_pages_to_deleting_a_session_and_a_retained_message(cluster, page):
    main, menu = page.get_by_role("main"), page.get_by_role("navigation", name="Main")
    port = urlsplit(cluster.mqtt_urls[0]).port

    async def follow(name, within=main):
        await within.get_by_role("link", name=name, exact=True).first.click()

    await page.goto("/")
    for name in ("Retained", "Sessions"):
        await follow(name, menu)
        await expect(main).to_contain_text("listeners.mqtt_port")
        await check_page(page)

    for number in range(52):
        with mqtt_socket(port) as sleeper:
            sleeper.connect(f"sensor-{number:02}", properties=KEPT).subscribe(b"sensors/#" if not number else b"x", 1)
            sleeper.disconnect()
    with mqtt_socket(port) as device:
        device.connect(MARKUP, properties=KEPT, will=p.Publish(MARKUP.encode(), b"gone"))
        device.subscribe(b"$share/workers/jobs/#", 1)
        device.subscribe(MARKUP.encode(), 2, no_local=True)
        for number in range(52):
            device.publish(b"sensors/%02d/state" % number, b'{"on": true}', retain=True)
        device.publish(b"a/../" + MARKUP.encode(), MARKUP.encode(), retain=True)

        await page.reload()
        await expect(main).to_contain_text("50 of 54")
        await check_page(page)
        await follow("Next")
        await expect(main.get_by_role("rowheader")).to_have_count(4)
        await main.get_by_label("State").select_option("connected")
        await expect(main.get_by_role("rowheader")).to_have_text([MARKUP])
        await follow(MARKUP)
        await expect(main).to_contain_text("after the client disconnects")
        await check_page(page)
        await follow("$share/workers/jobs/#")
        await expect(main).to_contain_text("Shared")
        await page.go_back()
        await follow("Delete…")
        await check_page(page)
        await main.get_by_role("button", name="Delete session").click()
        await expect(main).to_contain_text(f"Deleted the session {MARKUP}")
        assert device.receive()[:2] == (p.DISCONNECT, 0x98)
    await follow("sensor-00")
    await expect(main).to_contain_text("sensors/#")
    await check_page(page)

    await follow("Retained", menu)
    await expect(main.get_by_role("link", name="Next")).to_be_visible()
    await check_page(page)
    await main.get_by_role("searchbox").fill("a+")
    await expect(main).to_contain_text("not a whole level")
    await main.get_by_role("searchbox").fill("a/#")
    await expect(main.get_by_role("rowheader")).to_have_count(1)
    await follow(f"a/../{MARKUP}")
    await expect(main.locator("pre").first).to_have_text(MARKUP)
    await check_page(page)
    address = page.url
    await main.get_by_role("button", name="Delete message").click()
    await expect(main).to_contain_text("Deleted the retained message")
    assert (await page.goto(address)).status == 404
    assert (await page.goto("/mqtt-retained/%23")).status == 400
    assert (await page.goto("/mqtt-sessions/nobody")).status == 404
