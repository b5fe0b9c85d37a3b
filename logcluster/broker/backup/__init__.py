"""A broker's part in backups: the consistent cut, and the import of restored state. See docs/protocol/backup.md."""
