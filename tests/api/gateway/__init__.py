"""Tests of the gateway, against scripted or in-memory sibling processes."""
