"""A visitor of the console without a browser, for tests of how it is deployed."""

from __future__ import annotations

import re
import time
import urllib.error
import urllib.parse
import urllib.request

PATIENCE_S = 60


class Visitor:
    """Keeps cookies and follows redirects."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
        )

    def page(self, path: str, form: dict[str, str] | None = None) -> str:
        """The text of a page, even of an error page."""
        body = None if form is None else urllib.parse.urlencode(form).encode()
        try:
            response = self._opener.open(self.url + path, body, timeout=PATIENCE_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.read().decode()

    def wait_for(self, path: str, text: str) -> str:
        """Load the page until it contains the text."""
        deadline_s = time.monotonic() + PATIENCE_S
        while text not in (page := self.page(path)):
            assert time.monotonic() < deadline_s, page
            time.sleep(0.2)
        return page

    def log_in(self, user: str, password: str) -> None:
        form = self.wait_for("/", 'type="password"')
        hidden = dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', form))
        page = self.page("/login", hidden | {"user": user, "password": password})
        assert 'type="password"' not in page, page
