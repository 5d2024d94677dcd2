"""Tests of locks and fixed-time leases in the state machine."""
