"""Simulated network: links between members, connections of clients, and the clients' machines."""
