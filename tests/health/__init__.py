"""Tests of the health checks, with made-up node statuses."""
