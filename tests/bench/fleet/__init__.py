"""`python -m tests.bench.fleet`: how a fleet of lock holders with TLS gets through failures of the servers."""
