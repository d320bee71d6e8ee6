"""Tests of the automatic batching of concurrent calls."""
