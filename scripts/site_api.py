"""A Griffe extension that omits internal methods from the API reference.

They have no underscore because other modules of the client call them. Their docstrings say that they are internal.
"""

from __future__ import annotations

from typing import Any, Final

import griffe

MARK: Final = "not for applications"


class OmitInternalMethods(griffe.Extension):
    """Removes each class member whose docstring contains `MARK`."""

    def on_class_members(self, *, cls: griffe.Class, **_: Any) -> None:
        for name, member in list(cls.members.items()):
            if not member.is_alias and member.docstring and MARK in " ".join(member.docstring.value.split()):
                del cls.members[name]
