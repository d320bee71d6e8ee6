"""Runs, inspects and extends a cluster. The commands in `vaultdb.cli` call these modules.

launcher/        runs all nodes of one machine and the monitor as child processes
provisioning/    writes configuration files, certificates and keys
defaults         the configuration that is shipped with the package
preflight        checks data directories, ports and keys before a start
nearby_data      finds the nodes' data in and around a data directory
foreground       runs a process without a VaultDB supervisor
record           finds the launcher that runs on a data directory
view             probes nodes over HTTP and through their supervisors' files
discovery        finds all members, starting from the configured nodes
health, doctor   the checks behind `vaultdb health` and `vaultdb doctor`
joining          adds a new node with `node --join`
expansion        adds configured nodes that have no data yet
switchover       moves the votes to other members
processes, systemd_units, logfiles, tables
                 find the nodes' processes, units and logs, and print tables
"""
