"""The tools and scenarios of test_interrupts.py."""
