"""Tests with third-party HTTP clients, Redis clients and a browser, on real nodes."""
