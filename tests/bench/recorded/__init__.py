"""The results that the documentation shows: their data files, their tables and their plots.

`tests.bench.compare` and `tests.bench.clients` write a data file with `--data`. `python -m tests.bench.recorded` draws
the plots from these files and from the file of `tests.bench.growth`. It measures nothing.
"""
