"""Runs unchanged third-party Redis software: NautilusTrader, cryptofeed, Celery and RQ.

faults.py         the campaign that runs them through failures of the leader
speed.py          their throughput, beside Redis
cluster.py        three voters, and a learner on the applications' host
applications.py   starts the programs, gives them work, and checks their results
programs/         the programs, which run in an environment of their own
"""
