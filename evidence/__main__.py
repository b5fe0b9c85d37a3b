"""`python -m evidence`, which `scripts/test` calls with the environment's programs on the PATH."""

import sys
from pathlib import Path

from evidence.command import main
from evidence.plan import campaign
from evidence.share import full_test

if __name__ == "__main__":
    sys.exit(main(Path(__file__).resolve().parents[1], full=full_test, campaign=campaign))
