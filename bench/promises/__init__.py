"""Checks every figure that VaultDB promises. The loads are fixed: never change one to meet a figure.

main.py lists the checks and runs them. speed.py measures rates and latencies, and faults.py injects faults. safety.py
verifies the data for both. report.py defines the results, and shortens their table for the README. comparison.py sends
the same loads to other stores.
"""
