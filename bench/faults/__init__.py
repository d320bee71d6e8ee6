"""Fault campaigns, one per module. Each injects one kind of fault into a real cluster, and checks a guarantee.

`python -m bench` lists them. A campaign exits with 0 if the guarantee held, with 1 if it did not, and with 77 if this
machine cannot run it. tests/system runs short forms of them.
"""
