-- `math.random` and `math.randomseed` with the generator of POSIX's `lrand48`, so that a seed gives the same numbers as
-- in Valkey.
local arguments, native = require("arguments"), require("native")
local error, select, floor = error, select, math.floor

local INT_MAX = 2^31 - 1
local high, low -- The state has 48 bits. Products of its 24-bit halves are exact.

local function seed(number)
    number = number % 2^32
    high, low = floor(number / 256), number % 256 * 2^16 + 0x330e
end

local function random(...)
    local product = low * 0xece66d + 11
    high, low = (high * 0xece66d + low * 0x5de + floor(product / 2^24)) % 2^24, product % 2^24
    local fraction = (high * 128 + floor(low / 2^17)) % INT_MAX / INT_MAX
    local count = select("#", ...)
    if count == 0 then return fraction end
    if count > 2 then error("wrong number of arguments", 0) end
    local least = count == 2 and arguments.int(1, ...) or 1
    local most = arguments.int(count, ...)
    if least > most then arguments.refuse(count, "interval is empty") end
    return floor(fraction * (most - least + 1)) + least
end

return {
    seed = seed,
    random = native.wrap(random),
    randomseed = native.wrap(function(...) seed(arguments.int(1, ...)) end),
}
