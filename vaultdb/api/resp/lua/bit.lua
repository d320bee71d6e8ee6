-- The `bit` library: operations on signed 32-bit integers.
local arguments, native, both = require("arguments"), require("native"), require("binary").band
local select, type, format, sub, upper = select, type, string.format, string.sub, string.upper
local abs, floor, frexp, huge, min = math.abs, math.floor, math.frexp, math.huge, math.min

-- Returns the argument at a position as an unsigned integer. Like the C library, it adds a constant that moves the
-- rounded integer into the lowest bits of the mantissa, and takes those.
local function bits(position, ...)
    local number = select(position, ...)
    if type(number) == "number" and number % 2^32 == number and number % 1 == 0 then return number end
    number = abs(arguments.number(position, ...) + (2^52 + 2^51))
    return number < huge and frexp(number) * 2^53 % 2^32 or 0
end

local function signed(number) return number < 2^31 and number or number - 2^32 end

local function folding(operation)
    return function(...)
        local result = bits(1, ...)
        for position = select("#", ...), 2, -1 do result = operation(result, bits(position, ...)) end
        return signed(result)
    end
end

local function shifting(operation)
    return function(...)
        local number = bits(1, ...)
        return signed(operation(number, bits(2, ...) % 32) % 2^32)
    end
end

local function rotate_left(number, count) return number * 2^count % 2^32 + floor(number / 2^(32 - count)) end

return native.library({
    tobit = function(...) return signed(bits(1, ...)) end,
    bnot = function(...) return -1 - signed(bits(1, ...)) end,
    band = folding(both),
    bor = folding(function(a, b) return a + b - both(a, b) end),
    bxor = folding(function(a, b) return a + b - 2 * both(a, b) end),
    lshift = shifting(function(number, count) return number * 2^count end),
    rshift = shifting(function(number, count) return floor(number / 2^count) end),
    arshift = shifting(function(number, count) return floor(signed(number) / 2^count) end),
    rol = shifting(rotate_left),
    ror = shifting(function(number, count) return rotate_left(number, 32 - count) end),
    bswap = function(...)
        local number, result = bits(1, ...), 0
        for _ = 1, 4 do number, result = floor(number / 256), result * 256 + number % 256 end
        return signed(result)
    end,
    tohex = function(...)
        local digits = format("%08x", bits(1, ...))
        local count = select("#", ...) < 2 and 8 or signed(bits(2, ...))
        return sub(count < 0 and upper(digits) or digits, 9 - min(abs(count), 8))
    end,
})
