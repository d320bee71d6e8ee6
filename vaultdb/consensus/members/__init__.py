"""Cluster membership.

owner.py                               creates the parts below, and passes events and time to them
bootstrap.py, founding.py, new_log.py  whether a node without data founds a cluster or waits for one
tracker.py                             following the membership in the log
administration.py, changes.py          requests to list or change the members
admission.py, durable_positions.py     which senders are trusted; detection of wiped or copied disks
data_loss.py                           exits so that a node that has lost data is rebuilt
reconciler.py, key_exchange.py         keeping the roster and its public keys up to date
placement.py, autopilot.py             sites, spares and leader priorities, and what the leader does with them
connectivity.py                        the broken links between followers, which changes and handovers must respect
upgrade.py                             the format versions that each member supports
"""
