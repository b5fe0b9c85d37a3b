"""`python -m evidence`, which `scripts/test --full` calls with the environment's programs on the PATH."""

import sys
from pathlib import Path

from evidence.command import main
from evidence.plan import full_plan

if __name__ == "__main__":
    sys.exit(main(Path(__file__).resolve().parents[1], full_plan))
