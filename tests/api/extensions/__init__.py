"""Tests of the support for Flask extensions."""
