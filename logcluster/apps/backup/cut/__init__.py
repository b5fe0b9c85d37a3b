"""The consistent cut of a running cluster, and what it means for transactions. See docs/protocol/backup.md."""

from logcluster.apps.backup.cut.assembly import CutPartition, CutTopic
from logcluster.apps.backup.cut.taking import Cut, take_cut

__all__ = ["Cut", "CutPartition", "CutTopic", "take_cut"]
