"""The admin client, `client.admin`: one module of calls for each subject, and the types that they return."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from logcluster.client.admin.cluster import Admin as Admin
else:

    def __getattr__(name: str) -> type:
        # Imported on first use, so that importing a result type does not load the whole admin client.
        if name == "Admin":
            from logcluster.client.admin.cluster import Admin

            return Admin
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
