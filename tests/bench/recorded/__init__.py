"""The results that the documentation shows: their data files, their tables and their plots.

`tests.bench.compare` and `tests.bench.clients` write data files with `--data`. `python -m tests.bench.recorded` reads
these files and the file of `tests.bench.growth`. It draws the plots, and rewrites the passages of the documentation
that stand between `<!-- recorded: NAME -->` and `<!-- end -->`. It measures nothing.
"""
