"""Everything that crosses a process boundary.

ipc              the messages between the processes of a node
history          the result of a history query
codec            msgpack
sockets          ZeroMQ sockets and their options
applied_table    shared memory with a few words of status
cache            shared memory with the values that storage has cached, and how to read it
lease            shared memory with the node's lease, and the keys of pending writes
ordering         the memory fence that shared memory needs on ARM
"""
