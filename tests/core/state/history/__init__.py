"""Tests of the history of changes in the server."""
