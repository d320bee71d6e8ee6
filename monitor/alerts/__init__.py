"""Sends the monitor's findings to people, by webhook and mail.

manager          connects the parts for each receiver; start reading here
batcher          decides which findings a receiver gets, and groups them into messages
notifications    remembers what each receiver was notified of, across restarts
message          the content of an alert
delivery         sends messages from one thread for each receiver, with retries
webhooks, mail   the kinds of receivers
heartbeat        calls a URL regularly, as a dead man's switch
selftest         sends a test alert to every receiver
http_request, proxies, threads
                 helpers
"""
