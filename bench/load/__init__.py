"""Load generators, and the clients and messages from which campaigns build their own loads.

Each generator answers a different question:

    player.py   How fast is it? Replays prepared requests at full speed or at a fixed rate (player.c, client_player.py).
    paced.py    What happens under overload? Starts requests on schedule, whether or not the replies keep up.
    steady.py   How long does a fault interrupt service? Writes and reads at a low fixed rate, with retries.
    ledger.py   Is every value correct? Overwrites keys, and tracks which values each may have.

Other loads at a fixed rate, including steady.py, get their times from `paced.schedule`. counters.py has steady loads
of increments, over HTTP and through the Python client.

dialects.py encodes requests for VaultDB, etcd (with grpc.py) and Redis. retrying_client.py retries a request on other
nodes. sse.py reads one watch, and watcher.py resumes a watch across nodes. messages.py and mutations.py produce
malformed input. bookings.py runs transactions through the Python client.
"""
