"""Tests of the import from ZooKeeper, with files that ZooKeeper wrote, and with files in the formats of older
releases."""
