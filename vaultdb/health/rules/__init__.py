"""The health checks. A rule is a function that takes observations and yields findings.

    availability   rules about the whole cluster: quorum, leader, diverged data
    members        rules about one node: down, not ready, behind, restarting
    links          rules about running members that cannot reach each other
    machines       rules about a node's environment: disk, links, clock, certificates, tokens, backups
    clients        rules about what a node's clients do
    standby        rules about spares, and learners that should get a vote
    archive        rules about the archive: lag, bases, restore checks, gaps

A rule runs once it is listed in its module's `RULES`.
"""
