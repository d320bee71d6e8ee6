"""Tests of the state machine: of its modules, and of the whole against a dictionary-based model (test_model.py)."""
