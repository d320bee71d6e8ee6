"""Tests of the status page, the metrics and the health check."""
