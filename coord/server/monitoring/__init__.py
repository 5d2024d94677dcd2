"""Presents the statistics of a server as four-letter words, HTTP commands and metrics for Prometheus."""
