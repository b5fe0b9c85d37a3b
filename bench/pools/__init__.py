"""One user fills every pool of a broker, while a second user keeps working: `python -m bench.pools`."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "tests"))  # for the wire clients in `support`
