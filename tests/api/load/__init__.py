"""Tests of authentication, rights and the audit log."""
