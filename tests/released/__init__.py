"""Backward compatibility tests: data, configuration, programs and commands written for a release keep working.

Each release is recorded in a folder named after its commit, and compared with the current program. `python -m
tests.released COMMIT` records the checkout that it runs in and adds such a folder. A new release needs no other change.
A recording is never adapted to a later program. If a release gave a wrong response, the exchange is deleted from its
file, and the changelog describes the new response.

The large JSON files are stored as differences from the previous release (diffs.py). To read or edit them whole, run
`python -m tests.released unpack`, and afterwards `python -m tests.released pack`.

To extend the recording of an existing release, run the current recorder on it: copy tests/released, and the modules
that it imports from tests/documentation, into a checkout of that commit.
"""
