"""Injects one fault after another into a monitored cluster, and checks that the operator is alerted correctly.

`main.py` has the command line, `scenarios.py` the faults with their expected messages, and `run.py` executes them.
`observers.py` polls the four places that report findings. `cluster.py` runs the nodes, the monitor and a webhook.
"""
