"""`pytest --uvloop` runs the tests' asyncio code on uvloop, which uvicorn prefers to asyncio's own event loop.

The client for threads is not affected, because it always creates an event loop of its own class.
"""
