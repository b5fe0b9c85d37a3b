"""The complete command tree as one object, for tests and generators. The program itself starts in `__main__`."""

from logcluster.cli import root

app = root.build()
