"""The results that the documentation shows: their data files, their tables and their plots.

The comparisons, such as `tests.bench.compare`, write data files with `--data`. `python -m tests.bench.recorded` reads
these files and the file of `tests.bench.growth`. It draws the plots, and rewrites the passages of the documentation
that stand between `<!-- recorded: NAME -->` and `<!-- end -->`. It measures nothing.
"""
