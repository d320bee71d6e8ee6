"""The client's connections and wire formats."""
