"""Communication with the other nodes.

format.py, bus.py                            the frames between nodes, and the sockets that carry them
roster.py                                    the members' names, addresses, log ids and keys
addresses.py, resolver.py, address_probe.py  finding out where a peer listens
keys.py, authenticator.py                    encryption and authentication
arrivals.py                                  noticing that a large frame is still arriving
links.py, append_latency.py, reachability.py monitoring of the connections
"""
