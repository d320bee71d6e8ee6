"""One model of everything that a user can observe.

A run drives a node with random writes. After each write, every reader is compared with a plain model.

| file | contents |
|---|---|
| model.py | the keys, their whole past, and which part of the past the node must still know |
| writes.py, redis_commands.py | the writes: each sends a request, checks the reply and updates the model |
| readers.py | the readers that send a request |
| followers.py | the readers that stay connected: a watch, a mirror, subscribers and a client with limits |
| world.py, node.py | the node, its clients, and the random choices |
| run.py | one run, for one seed |

To cover a new feature, add a function with `@write` or `@reader`, or a Redis command with `@command`.
"""
