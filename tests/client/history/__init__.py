"""Tests of `Client.history`."""
