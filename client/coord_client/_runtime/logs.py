"""The client's only logger, `coord_client`. It prints nothing until the application configures `logging`.

INFO     a connection is established; the client is closed
WARNING  a connection is lost; a server cannot be reached; the session has expired; a recipe ignores invalid data
ERROR    the block of a lost lock has not ended in time
"""

import logging
from typing import Final

log: Final = logging.getLogger("coord_client")
log.addHandler(logging.NullHandler())
