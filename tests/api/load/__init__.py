"""Tests of the load report: busy clients, hot keys and slow requests."""
