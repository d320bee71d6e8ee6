"""Tells people what the monitor finds, by webhooks and mail.

::

    alerts ─► digest ─► message
      ├─────► courier
      ├─────► heartbeat ─► calling ─► proxies
      └─────► receivers ─► webhooks, mail

`digest` decides what a receiver is told and when, and makes a `message` of it. A `courier` delivers it in a thread of
its own until the receiver has it. `webhooks` and `mail` are the kinds of receivers. `trial` sends all of them a test.
"""
