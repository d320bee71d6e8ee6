"""Checks reads from shared memory on 64-bit ARM, without ARM hardware.

main       the command
litmus     the orderings that vaultdb/wire relies on, as tests for the memory model
emulator   a node under QEMU
packages   downloads and unpacks Debian packages
"""
