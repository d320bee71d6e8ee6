"""The read path, which answers the api's requests.

Its modules are:

    dispatcher    decodes each request, and queues the long ones as jobs; start here
    wait_queue    holds requests until their index is applied
    values        reads of keys
    pages         reads of the pages of collections
    scans         pages and counts of key ranges
    usage         keys and bytes by path segment
    polls         long polls for changes, which feed watches
"""
