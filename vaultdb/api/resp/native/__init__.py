"""The VAULT.* commands, which offer the features that Redis lacks. docs/developing/protocol.md specifies them.

reads.py, writes.py, watches.py   the commands
exactly_once.py                   VAULT.ONCE and VAULT.IDEMPOTENT, which wrap another command
grammar.py                        parses their arguments
errors.py                         defines a native command, and encodes its errors
"""
