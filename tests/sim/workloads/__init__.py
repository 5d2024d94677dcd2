"""Clients that test the servers with single requests. Clients that use the library's recipes are in `programs`."""
