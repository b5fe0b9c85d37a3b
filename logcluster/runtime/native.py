"""Class annotations for the compiler of the compiled build. They have no effect in the pure build."""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = ["mypyc_attr"]

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr
else:

    def mypyc_attr(**_attributes):
        """As mypyc's own, which need not be installed."""
        return lambda decorated: decorated
