"""Requests of operators and their tools: four-letter words, proofs, and the operator socket."""
