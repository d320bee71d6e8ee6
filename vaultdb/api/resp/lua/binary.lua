-- Binary operations that Lua 5.1 lacks: bitwise AND, and the conversion of numbers to and from big-endian bytes.
local byte, char, format, rep = string.byte, string.char, string.format, string.rep
local floor, frexp, huge, ldexp = math.floor, math.frexp, math.huge, math.ldexp

local binary = {}

local NAN = tonumber("nan")

local function four_bytes(number)
    number = number % 2^32
    local three, two, one = number % 2^24, number % 2^16, number % 2^8
    return char((number - three) / 2^24, (three - two) / 2^16, (two - one) / 2^8, one)
end

-- Returns the lowest `size` bytes of an integer in two's complement. Bytes beyond the eighth are zero, as in Valkey.
function binary.pack_integer(number, size)
    if size == 1 then return char(number % 256) end
    if size == 2 then return char(floor(number / 256) % 256, number % 256) end
    if size == 4 then return four_bytes(number) end
    local bytes = four_bytes(floor(number / 2^32)) .. four_bytes(number)
    return size < 8 and bytes:sub(9 - size) or rep("\0", size - 8) .. bytes
end

-- Reads the lowest eight bytes at most. The two halves are exact, so that the result is rounded only once.
function binary.unpack_integer(bytes, at, size, is_signed)
    if size > 8 then at, size = at + size - 8, 8 end
    local high, low, last = 0, 0, at + size - 1
    for position = at, last - 4 do high = high * 256 + byte(bytes, position) end
    for position = size > 4 and last - 3 or at, last do low = low * 256 + byte(bytes, position) end
    if is_signed and size > 0 and byte(bytes, at) > 127 then high = high - 2^(8 * size - 32) end
    return high * 2^32 + low
end

-- Rounds a number below 2^52 to the nearest integer, and a tie to the even one.
local function round(number) return number + 2^52 - 2^52 end

-- Returns an IEEE 754 number of 4 or 8 bytes.
function binary.pack_float(number, size)
    local fraction_bits, bias = 52, 1023
    if size == 4 then fraction_bits, bias = 23, 127 end
    local is_negative = number < 0 or 1 / number < 0 or (number ~= number and byte(format("%f", number)) == 45)
    local exponent, fraction = 0, 0
    if number ~= number then
        exponent, fraction = 2 * bias + 1, 2^(fraction_bits - 1)
    elseif number ~= 0 then
        if is_negative then number = -number end
        local mantissa, power = frexp(number)
        if number == huge or power > bias + 1 then
            exponent = 2 * bias + 1
        elseif power + bias > 1 then
            exponent, fraction = power + bias - 1, round((2 * mantissa - 1) * 2^fraction_bits)
        else
            fraction = round(ldexp(number, bias - 1 + fraction_bits))
        end
    end
    -- A fraction that was rounded up to its limit carries over into the exponent.
    local sign = is_negative and 2^31 or 0
    if size == 4 then return four_bytes(sign + exponent * 2^23 + fraction) end
    return four_bytes(sign + exponent * 2^20 + floor(fraction / 2^32)) .. four_bytes(fraction)
end

function binary.unpack_float(bytes, at, size)
    local a, b, c, d, e, f, g, h = byte(bytes, at, at + size - 1)
    local exponent, fraction, fraction_bits, bias
    if size == 4 then
        exponent, fraction, fraction_bits, bias = a % 128 * 2 + floor(b / 128), (b % 128 * 256 + c) * 256 + d, 23, 127
    else
        exponent, fraction_bits, bias = a % 128 * 16 + floor(b / 16), 52, 1023
        fraction = (((((b % 16 * 256 + c) * 256 + d) * 256 + e) * 256 + f) * 256 + g) * 256 + h
    end
    local number
    if exponent == 2 * bias + 1 then
        number = fraction == 0 and huge or NAN
    elseif exponent == 0 then
        number = ldexp(fraction, 1 - bias - fraction_bits)
    else
        number = ldexp(fraction + 2^fraction_bits, exponent - bias - fraction_bits)
    end
    return a > 127 and -number or number
end

-- AND[16 * a + b] is the bitwise AND of two hexadecimal digits.
local AND = {[0] = 0}
for index = 1, 255 do
    local a, b = floor(index / 16), index % 16
    AND[index] = 2 * AND[16 * floor(a / 2) + floor(b / 2)] + (a % 2) * (b % 2)
end

-- Returns the bitwise AND of two integers that are not negative.
function binary.band(a, b)
    local result, weight = 0, 1
    while a > 0 and b > 0 do
        local low_a, low_b = a % 16, b % 16
        result, weight = result + AND[16 * low_a + low_b] * weight, weight * 16
        a, b = (a - low_a) / 16, (b - low_b) / 16
    end
    return result
end

return binary
