-- The `cmsgpack` library: MessagePack without extension types.
local arguments, binary, native = require("arguments"), require("binary"), require("native")
local error, next, select, type, unpack, concat = error, next, select, type, unpack, table.concat
local byte, char, sub, frexp = string.byte, string.char, string.sub, math.frexp
local pack_float, pack_integer = binary.pack_float, binary.pack_integer
local unpack_float, unpack_integer = binary.unpack_float, binary.unpack_integer

local DEPTH_MAX = 16 -- Deeper tables are packed as nil, which also ends cycles.
local RESULTS_MAX = 7990 -- A C function of Lua 5.1 has a stack of 8,000 values.

local function encode_number(number)
    if number % 1 ~= 0 or number < -2^63 or number >= 2^63 then
        if frexp(number) * 2^24 % 1 == 0 or number + number == number then -- It has 24 bits at most, or is infinite.
            local single = pack_float(number, 4)
            if unpack_float(single, 1, 4) == number then return "\202" .. single end
        end
        return "\203" .. pack_float(number, 8)
    elseif number >= 0 then
        if number < 2^7 then return char(number) end
        if number < 2^8 then return char(0xcc, number) end
        if number < 2^16 then return "\205" .. pack_integer(number, 2) end
        return number < 2^32 and "\206" .. pack_integer(number, 4) or "\207" .. pack_integer(number, 8)
    end
    if number >= -32 then return char(number + 256) end
    if number >= -2^7 then return char(0xd0, number + 256) end
    if number >= -2^15 then return "\209" .. pack_integer(number, 2) end
    return number >= -2^31 and "\210" .. pack_integer(number, 4) or "\211" .. pack_integer(number, 8)
end

-- `tag` is the type with a 16-bit length. The next one has a 32-bit length.
local function long_header(tag, length)
    return length < 2^16 and char(tag) .. pack_integer(length, 2) or char(tag + 1) .. pack_integer(length, 4)
end

-- Appends to `parts`, which has `count` elements, and returns the new count.
local function encode(value, parts, count, depth)
    local kind = type(value)
    count = count + 1
    if kind == "string" then
        local length = #value
        parts[count] = length < 32 and char(0xa0 + length) or length < 256 and char(0xd9, length)
            or long_header(0xda, length)
        count = count + 1
        parts[count] = value
    elseif kind == "number" then
        parts[count] = encode_number(value)
    elseif kind == "table" and depth < DEPTH_MAX then
        local length, highest = 0, 0
        for key in next, value do
            length = length + 1
            if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then key = 1 / 0 end
            if key > highest then highest = key end
        end
        if highest == length then
            parts[count] = length < 16 and char(0x90 + length) or long_header(0xdc, length)
            for index = 1, length do count = encode(value[index], parts, count, depth + 1) end
        else
            parts[count] = length < 16 and char(0x80 + length) or long_header(0xde, length)
            for key, item in next, value do
                count = encode(item, parts, encode(key, parts, count, depth + 1), depth + 1)
            end
        end
    else
        parts[count] = value == true and "\195" or value == false and "\194" or "\192"
    end
    return count
end

-- The kind of each type from 0xc4 on, and the size of the number that follows it. Valkey refuses binary strings
-- (0xc4 to 0xc6), although most other libraries write them.
local KINDS, SIZES = {}, {}
for kind, sizes in next, {
    string = {[0xc4] = 1, [0xc5] = 2, [0xc6] = 4, [0xd9] = 1, [0xda] = 2, [0xdb] = 4},
    float = {[0xca] = 4, [0xcb] = 8},
    unsigned = {[0xcc] = 1, [0xcd] = 2, [0xce] = 4, [0xcf] = 8},
    signed = {[0xd0] = 1, [0xd1] = 2, [0xd2] = 4, [0xd3] = 8},
    array = {[0xdc] = 2, [0xdd] = 4},
    map = {[0xde] = 2, [0xdf] = 4},
} do
    for tag, size in next, sizes do KINDS[tag], SIZES[tag] = kind, size end
end

local MISSING = "Missing bytes in input."

-- Returns the value at a position, and the position after it.
local function decode(data, at)
    local tag = byte(data, at) or error(MISSING, 0)
    at = at + 1
    local kind, length
    if tag < 0x80 then return tag, at
    elseif tag < 0x90 then kind, length = "map", tag - 0x80
    elseif tag < 0xa0 then kind, length = "array", tag - 0x90
    elseif tag < 0xc0 then kind, length = "string", tag - 0xa0
    elseif tag >= 0xe0 then return tag - 256, at
    elseif tag == 0xc0 then return nil, at
    elseif tag == 0xc2 or tag == 0xc3 then return tag == 0xc3, at
    else
        local size = SIZES[tag] or error("Bad data format in input.", 0)
        if at + size - 1 > #data then error(MISSING, 0) end
        kind = KINDS[tag]
        if kind == "float" then return unpack_float(data, at, size), at + size end
        length, at = unpack_integer(data, at, size, kind == "signed"), at + size
        if kind == "signed" or kind == "unsigned" then return length, at end
    end
    if kind == "string" then
        if at + length - 1 > #data then error(MISSING, 0) end
        return sub(data, at, at + length - 1), at + length
    end
    local result = {}
    for index = 1, length do
        local key, item = index, nil
        if kind == "map" then key, at = decode(data, at) end
        item, at = decode(data, at)
        if key == nil or key ~= key then error(key and "table index is NaN" or "table index is nil", 0) end
        result[key] = item
    end
    return result, at
end

-- Returns up to `limit` values, preceded by the offset of the next one or -1. If limit and offset are both 0, it
-- returns all values and no offset.
local function decode_many(data, limit, offset)
    if limit < 0 or offset < 0 then
        error("Invalid request to unpack with offset of " .. offset .. " and limit of " .. #data .. ".", 0)
    elseif offset > #data then
        error("Start offset " .. offset .. " greater than input length " .. #data .. ".", 0)
    end
    local wants_all = limit == 0 and offset == 0
    local values, count, at = {nil}, 0, offset + 1
    while at <= #data and (wants_all or count < limit) do
        if count == RESULTS_MAX then
            error("stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)", 0)
        end
        count = count + 1
        values[count], at = decode(data, at)
    end
    if wants_all then return unpack(values, 1, count) end
    return at > #data and -1 or at - 1, unpack(values, 1, count)
end

local function offset_at(position, ...) return select(position, ...) == nil and 0 or arguments.int(position, ...) end

return native.library({
    _NAME = "cmsgpack",
    _VERSION = "lua-cmsgpack 0.4.0",
    pack = function(...)
        local values, parts, count = {...}, {}, 0
        if select("#", ...) == 0 then arguments.refuse(0, "MessagePack pack needs input.") end
        for position = 1, select("#", ...) do count = encode(values[position], parts, count, 0) end
        return concat(parts)
    end,
    unpack = function(...) return decode_many(arguments.string(1, ...), 0, 0) end,
    unpack_one = function(...)
        local offset = offset_at(2, ...)
        return decode_many(arguments.string(1, ...), 1, offset)
    end,
    unpack_limit = function(...)
        local limit, offset = arguments.int(2, ...), offset_at(3, ...)
        return decode_many(arguments.string(1, ...), limit, offset)
    end,
})
