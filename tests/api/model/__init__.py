"""Tests of the types that the front ends share."""
