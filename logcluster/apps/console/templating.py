"""The Jinja environment. All output is escaped, and an undefined name is an error."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any, Final, Protocol

import jinja2

from logcluster import __version__
from logcluster.apps.console.charts import chart_of
from logcluster.apps.console.failures import is_denial
from logcluster.apps.console.formats import FILTERS, visible
from logcluster.apps.console.records.markup import RECORD_FILTERS
from logcluster.apps.routing.entries import arguments_digest
from logcluster.apps.routing.table_text import pairs_of
from logcluster.model.routing.holding import is_holding_topic

PACKAGE: Final = "logcluster.apps.console"


class Links(Protocol):
    """What the environment itself needs of a visit. Templates can use its other attributes too."""

    def url(self, *segments: object, **query: object) -> str:
        """Return the URL of a page."""

    def here(self, **changes: object) -> str:
        """Return the URL of the current page, with a changed query."""


_visit: Final[ContextVar[Links]] = ContextVar("visit")


class _CurrentVisit:
    """Gives macros the visit that is being rendered. Importing them `with context` would run them for every page."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(_visit.get(), name)


class Templates:
    """Renders the files in `templates`. Each has the globals `ui` (the macros of `ui.html`), `visit`, `url`, `here`."""

    def __init__(self) -> None:
        self._environment = environment = jinja2.Environment(
            loader=jinja2.PackageLoader(PACKAGE),
            autoescape=True,
            finalize=visible,
            undefined=jinja2.StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
        )
        environment.filters.update(FILTERS)
        environment.filters.update(RECORD_FILTERS)
        environment.tests["denial"] = is_denial
        environment.tests["holding_topic"] = is_holding_topic
        environment.globals.update(
            visit=_CurrentVisit(),
            url=lambda *segments, **query: _visit.get().url(*segments, **query),
            here=lambda **changes: _visit.get().here(**changes),
            chart_of=chart_of,
            arguments=pairs_of,
            arguments_digest=arguments_digest,
            product_version=__version__,
        )
        environment.globals["ui"] = environment.get_template("ui.html").module

    def names(self) -> list[str]:
        return self._environment.list_templates(extensions=["html"])

    def compile(self, name: str) -> None:
        """Compile a template ahead of its first use."""
        self._environment.get_template(name)

    def render(self, visit: Links, name: str, values: Mapping[str, object]) -> str:
        token = _visit.set(visit)
        try:
            return self._environment.get_template(name).render(values)
        finally:
            _visit.reset(token)
