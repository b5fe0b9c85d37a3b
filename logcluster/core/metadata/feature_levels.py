"""Feature levels control what a cluster writes, so that nodes of two consecutive releases can run together.

The level is stored in the metadata log and never decreases. It is raised once every node supports the next one, and a
node that does not support the cluster's level is rejected (docs/adr/0010-feature-levels.md).

Write what the previous release cannot read only at `FEATURE_LEVEL_MAX`; see `MetadataImage.check_feature_level`. After
a release, raise both limits, and delete those checks.
"""

from typing import Final

FEATURE_LEVEL_FIRST: Final = 1
"""The level of metadata that states none: that of release 0.1.0, and of an empty log."""
FEATURE_LEVEL_MIN: Final = 4
"""The lowest level that this version runs at: that of the previous release, 0.14.0. Older metadata is migrated."""
FEATURE_LEVEL_MAX: Final = 5
"""The highest level that this version supports."""
