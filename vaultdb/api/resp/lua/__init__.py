"""Lua scripts of the Redis protocol: where they run, and what they can reach."""
