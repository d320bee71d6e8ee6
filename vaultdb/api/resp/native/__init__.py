"""VaultDB's own commands, for which Redis has no words. docs/protocol.md is their specification."""
