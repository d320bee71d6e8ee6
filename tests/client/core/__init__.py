"""Tests of the client's routing, retries and sessions."""
