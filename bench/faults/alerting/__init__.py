"""A quarter of an hour in which things go wrong, to see whether an operator is told: `make night`."""
