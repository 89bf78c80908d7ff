"""How much of a test runs. `LOCKFENCE_LENGTH=full` selects the long forms of the release checks."""

import os

IS_FULL = os.environ.get("LOCKFENCE_LENGTH") == "full"
