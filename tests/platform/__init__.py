"""Tests of `coord.platform`, and the means to run all other tests without the features of Linux."""
