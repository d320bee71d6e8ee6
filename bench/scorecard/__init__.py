"""Measures the reliability targets of docs/measurements/reliability.md by running the fault campaigns.

`rows.py` defines the targets, `main.py` runs the campaigns, and `page.py` updates the table on the page.
"""
