"""Tests of `coord.testing.local`."""
