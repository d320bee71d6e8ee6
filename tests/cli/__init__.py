"""Tests of the command line. Those that need a real node are in tests/client and tests/launcher."""
