"""The way to the node's other processes, and what is under way there."""
