"""Makes uvloop the event loop of `asyncio.run` and `anyio.run`.

With this directory on PYTHONPATH, Python imports this module at the start of each process.
"""

import asyncio

import uvloop

# Not an event loop policy, which is deprecated.
asyncio.new_event_loop = asyncio.events.new_event_loop = uvloop.new_event_loop
