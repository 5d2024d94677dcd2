"""Tests of `Admin.history`."""
