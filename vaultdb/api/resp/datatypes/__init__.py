"""How Redis' data types are laid out in trees. The command handlers are built on these modules, which do no I/O.

A list is a tree of values, a set is a tree of keys, and a large hash is a tree of both.

    access       opens and stores collections, and bounds what one command may read or change
    prefetch     loads the pages of many commands together
    sorted_set   members by name and by score
    stream       entries, consumer groups and pending entries
    scanning     the cursors of SSCAN, HSCAN and ZSCAN
"""
