"""Support that needs no session: event loops, cancellation, timeouts, retries, and reports of misuse."""
