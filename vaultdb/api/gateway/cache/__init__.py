"""The read cache. read_cache.py decides whether a value is current, and packed_values.py stores it compactly."""
