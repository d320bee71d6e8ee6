"""The hash-pinned dependencies, which `make lock` updates, and the script that installs them.

run.lock                           what a node needs
dev.lock                           the tools for tests, checks and benchmarks
extensions.lock                    a node with the third-party Flask extensions that are tested
fuzz.lock                          the fuzzer
site.lock                          the tools that build the website
libraries.lock                     third-party libraries that are tested against the Redis protocol
servers.lock                       the web servers and workers that run examples/order_service.py
software.lock                      third-party programs that run through faults in bench/software
lowest.lock, lowest-client.lock    the lowest versions that the server and the client allow
environment.py                     creates and updates `.venv`
"""
