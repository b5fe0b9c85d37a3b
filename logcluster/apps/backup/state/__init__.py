"""Everything in a backup except the records of user topics. See docs/protocol/backup.md."""

from logcluster.apps.backup.state.dead_letters import dead_letter_topics
from logcluster.apps.backup.state.restore import StateRestore

__all__ = ["StateRestore", "dead_letter_topics"]
