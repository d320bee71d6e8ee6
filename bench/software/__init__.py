"""Runs unchanged third-party Redis software: NautilusTrader, cryptofeed, Celery, RQ, Dramatiq and BullMQ.

faults.py         the campaign that runs them through failures of the leader
backlog.py        the campaign in which the job queues work off a backlog
speed.py          their throughput, beside Redis
queue_rates.py    the throughput of the job queues, with two ways of storing large hashes
cluster.py        three voters, and a learner on the applications' host
applications.py   starts the programs, gives them work, and checks their results
programs/         the programs, which run in an environment of their own
"""
