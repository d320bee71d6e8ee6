"""The demo (scenario.py), the prices that it feeds (prices.py), and the desk that trades on them (desk.py)."""
