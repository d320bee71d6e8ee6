"""Presets of the chaos test, one per module. Each sends a few kinds of operations at a high rate, and kills nodes.

They use the models, records and checkers of a full run. Their cluster (`run`) is on loopback, so they need no root.
"""
