"""The counted B+tree that stores Redis' lists, sets, sorted sets, streams and large hashes. It does no I/O.

Start with `collection`:

    collection   the trees of one key, their encoded root, and the pages that a change must write and free
    tree         searches and changes, by key or by rank
    pages        the nodes of a tree, their stored format, and the interface through which they are loaded
    links        the header in which a stored page names its children
"""
