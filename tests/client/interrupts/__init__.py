"""Tests that interrupt each public operation of the clients wherever Python could."""
