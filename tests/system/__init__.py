"""Tests of real clusters, run as users run them. Many are short runs of the programs in `bench`."""
