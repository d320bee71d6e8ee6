"""The command line. Tests of commands that need a real node are in tests/client and tests/launcher."""
