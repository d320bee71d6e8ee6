"""The automatic batching of concurrent calls."""
