"""`python -m scripts.evidence`, which `scripts/test` calls with the environment's programs on the PATH."""

import sys
from pathlib import Path

from scripts.evidence.command import main
from scripts.evidence.plan import campaign
from scripts.evidence.share import full_test

if __name__ == "__main__":
    sys.exit(main(Path(__file__).resolve().parents[2], full=full_test, campaign=campaign))
