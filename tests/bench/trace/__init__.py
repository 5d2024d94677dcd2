"""`python -m tests.bench.trace`: show where the servers of a temporary local cluster spend their time.

server    runs `coord serve` with wrappers that write marks to a file; other servers contain no code for tracing
marks     the format of that file
cluster   starts such servers and loads them
steps     follows single writes and hand-offs of a lock through the marks of all servers
phases    adds up the marks by phase of a turn
tables    shows the results
"""
