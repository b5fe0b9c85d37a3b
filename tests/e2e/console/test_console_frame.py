"""What all pages share, in a browser."""

from __future__ import annotations

import pytest
from playwright.async_api import expect
from support.console import check_page

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module")]


async def test_an_unknown_address_has_a_page_with_a_way_back(page):
    response = await page.goto("/no/such/page")
    assert response.status == 404
    await expect(page.get_by_role("heading", name="Not found")).to_be_visible()
    await check_page(page)
