"""The disaster drill: several disasters in a row, each repaired as docs/operating/disasters.md describes.

main.py        runs one seed
site.py        the hosts, the archiver, and the operator's commands and tokens
desk.py        the programs that keep using the cluster
records.py     what those programs were told, and the comparison with the cluster's data
disasters.py   the disasters and their remedies
two_sites.py   a planned switch to a standby site, and back
"""
