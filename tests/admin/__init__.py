"""Tests of `coord.admin`."""
