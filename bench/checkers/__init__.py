"""Checks the histories that the clients of a store have recorded. The checkers treat the store as a black box.

history, violations       the input and the output of all checkers
suite                     runs all checkers that use revisions
revisions                 replays a history in revision order, using attribution, outputs, replay and states
leases, locks             check expiry and mutual exclusion
outcomes                  holds the Python client's errors against what was applied
queues                    checks that a queue loses, repeats and reorders nothing
watches, key_history      check watch events, key histories and diffs
linearizability, shrink   search for a linearization as Porcupine does, and minimize a counterexample
matching                  maximum bipartite matching
timeline                  draws a violation
main, formats             the command line, and the parsers of Jepsen's and Porcupine's logs
"""
