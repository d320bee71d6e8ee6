"""Authentication with tokens, and authorization by their rights.

authenticator.py                  finds the principal of a token; login_throttle.py limits failed attempts
authorized_node.py                the node as one principal may use it, which checks every operation
authorized_admin.py               the same for administration
rights.py                         the rules for those checks
rate_limits.py                    the limits of a token, and the buckets that enforce them
token_table.py, token_admin.py    the stored tokens and roles, and the requests that change them
admin_audit.py, write_audit.py    the audit log
"""
