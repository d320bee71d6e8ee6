"""Health checks: turns what the nodes report about themselves into a list of findings (problems).

    status_client   fetches /status from a node; the only module here that does I/O
    load            parses /load, and merges it for the whole cluster
    no_answer       the error for a node that gave no status
    status_model    the model of /status, which nodes build and the OpenAPI document describes
    node_status     parses /status with that model, and derives what the checks need
    observations    describes one node, and the whole cluster, as seen from outside
    rules/          the checks, each of which yields findings
    remedies        builds the shell commands that findings recommend
    findings        the `Finding` type
    evaluation      runs all rules
    tracker         follows findings over time: when each started and was resolved

`vaultdb status` and `health`, the monitor's page, log and events, `GET /cluster/health` and the metrics all show these
findings, in the same words.
"""
