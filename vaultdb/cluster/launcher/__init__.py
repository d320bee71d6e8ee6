"""The launcher, which `vaultdb start` runs: the parent process of all nodes of one machine and of the monitor.

runner          the main loop; start reading here
children        starts, stops and restarts one node, or the monitor
last_writes     archives the last writes after the nodes have stopped
control         the Unix socket on which other commands send it requests
node_control    `vaultdb kill` and `vaultdb restart`, which use that socket
config_reload   reloads the configuration when a node is restarted
daemon          moves the launcher into the background
"""
