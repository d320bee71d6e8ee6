"""Computes the CRC32C of many ranges of one buffer, each in a time that does not depend on its length.

The checksum of b"ab" is that of b"b", seeded with the checksum of b"a". The seed's contribution is linear: n following
bytes multiply it by x^(8n), modulo the polynomial. So the checksum of any range follows from those of two prefixes.
"""

from __future__ import annotations

from functools import cache

from crc32c import crc32c

_POLYNOMIAL = 0x82F63B78
_ONE = 1 << 31
"""The polynomial 1. Bits are reflected, so the highest bit is x^0."""
_X8 = 1 << 23
_DIGIT_BITS = 12
_DIGIT_MAX = (1 << _DIGIT_BITS) - 1
_STEP = 4096
"""The interval in bytes at which the checksum of the buffer's prefix is stored. Ranges up to this length are
checksummed directly.
"""


class RangeChecksums:
    """The checksums of ranges of `data`, which must not change."""

    def __init__(self, data: bytes) -> None:
        self._data = memoryview(data)
        self._sums = [0]
        for start in range(0, len(data), _STEP):
            self._sums.append(crc32c(self._data[start : start + _STEP], self._sums[-1]))

    def crc(self, start: int, end: int, before: int) -> int:
        """Return the checksum of data[start:end], continuing from the checksum `before` of preceding bytes."""
        if end - start <= _STEP:
            return crc32c(self._data[start:end], before)
        return self._up_to(end) ^ _product(before ^ self._up_to(start), _power(end - start))

    def _up_to(self, end: int) -> int:
        step = end // _STEP
        return crc32c(self._data[step * _STEP : end], self._sums[step])


def _product(a: int, b: int) -> int:
    """Return the product of two polynomials, modulo the CRC polynomial."""
    product = 0
    while a:
        if a & _ONE:
            product ^= b
        a = a << 1 & 0xFFFFFFFF
        b = b >> 1 ^ _POLYNOMIAL if b & 1 else b >> 1
    return product


def _power(count: int) -> int:
    """Return x^(8 * count), for a count below 2^32."""
    power = _ONE
    for digit, powers in enumerate(_powers()):
        if value := count >> _DIGIT_BITS * digit & _DIGIT_MAX:
            power = _product(power, powers[value])
    return power


@cache
def _powers() -> list[list[int]]:
    """Return the three lookup tables from which `_power` computes x^(8n).

    n is split into three digits of 12 bits. Each table maps the value of one digit to the factor that it contributes.
    """
    tables = []
    base = _X8
    for _ in range(3):
        table = [_ONE]
        for _ in range(_DIGIT_MAX):
            table.append(_product(table[-1], base))
        tables.append(table)
        base = _product(table[-1], base)
    return tables
