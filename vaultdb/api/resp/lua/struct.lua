-- The `struct` library: packs and unpacks binary records.
local arguments, binary, native = require("arguments"), require("binary"), require("native")
local error, select, tonumber, type, unpack, concat = error, select, tonumber, type, unpack, table.concat
local find, match, rep, reverse, sub = string.find, string.match, string.rep, string.reverse, string.sub
local frexp, min, modf = math.frexp, math.min, math.modf

local SIZES = {b = 1, B = 1, h = 2, H = 2, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, s = 0}
local DEFAULT_NUMBERS = {i = 4, I = 4, c = 1, ["!"] = 8}
local SIGNED = {b = true, h = true, i = true, l = true}
local INTEGER_BYTES_MAX = 32

-- Returns a function that takes the current offset and returns the next field of a format: its option, its size, the
-- padding before it and whether it is little-endian. `struct.size` ignores unknown letters and digits.
local function fields_of(form, ignores_unknown)
    form = match(form, "^%Z*")
    local at, alignment, is_little = 1, 1, true
    return function(offset)
        while at <= #form do
            local option = sub(form, at, at)
            local size = SIZES[option]
            at = at + 1
            if DEFAULT_NUMBERS[option] then
                local digits = match(form, "^%d*", at)
                at, size = at + #digits, tonumber(digits) or DEFAULT_NUMBERS[option]
                if size >= 2^31 then error("integral size overflow", 0) end
            end
            if option == "!" then
                if frexp(size) ~= 0.5 then error("alignment " .. size .. " is not a power of 2", 0) end
                alignment = size
            elseif option == "c" or option == "s" then
                return option, size, 0
            elseif size then
                if size > INTEGER_BYTES_MAX then
                    error("integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX, 0)
                end
                -- The C library uses this bit mask also for sizes that are not a power of two.
                local step, padding = min(size, alignment), 0
                if step > 1 then padding = binary.band(step - binary.band(offset, step - 1), step - 1) end
                return option, size, padding, is_little
            elseif option == "<" or option == ">" then
                is_little = option == "<"
            elseif option ~= " " and not (ignores_unknown and find(option, "%w")) then
                arguments.refuse(1, "invalid format option '" .. option .. "'")
            end
        end
    end
end

-- Converts as a cast to a 64-bit integer does on x86-64.
local function truncate(number)
    if number >= 2^64 then return 0 end
    return number >= -2^63 and modf(number) or -2^63
end

local struct = {}

function struct.pack(...)
    local next_field, values = fields_of(arguments.string(1, ...)), {...}
    local parts, length, position = {}, 0, 1
    while true do
        local option, size, padding, is_little = next_field(length)
        if not option then return concat(parts) end
        local part = "\0"
        if option ~= "x" then
            position = position + 1
            local is_text = option == "c" or option == "s"
            local value = values[position]
            if type(value) ~= (is_text and "string" or "number") then
                value = arguments[is_text and "string" or "number"](position, unpack(values, 1, position))
            end
            if option == "s" then
                part = value .. "\0"
            elseif option == "c" then
                if #value < size then arguments.refuse(position + 1, "string too short") end
                part = size == 0 and value or sub(value, 1, size)
            elseif option == "f" or option == "d" then
                part = binary.pack_float(value, size)
            else
                part = binary.pack_integer(truncate(value), size)
            end
        end
        if is_little then part = reverse(part) end
        parts[#parts + 1] = padding > 0 and rep("\0", padding) .. part or part
        length = length + padding + #part
    end
end

function struct.unpack(...)
    local next_field, data = fields_of(arguments.string(1, ...)), arguments.string(2, ...)
    local offset = select(3, ...) == nil and 0 or arguments.long(3, ...) - 1
    if offset == -1 then arguments.refuse(3, "offset must be 1 or greater") end
    if (offset < 0 or offset > #data) and find(..., "^%Z") then arguments.refuse(2, "data string too short") end
    local values, count = {}, 0
    while true do
        local option, size, padding, is_little = next_field(offset)
        if not option then break end
        offset = offset + padding
        if offset + size > #data then arguments.refuse(2, "data string too short") end
        if option == "s" then
            size = (find(data, "\0", offset + 1, true) or error("unfinished string in data", 0)) - offset
        elseif option == "c" and size == 0 then
            size = truncate(tonumber(values[count]) or error("format 'c0' needs a previous size", 0))
            count = count - 1
            if size < 0 or offset + size > #data then arguments.refuse(2, "data string too short") end
        end
        local value = sub(data, offset + 1, offset + size - (option == "s" and 1 or 0))
        if is_little then value = reverse(value) end
        if option == "f" or option == "d" then
            value = binary.unpack_float(value, 1, size)
        elseif option ~= "s" and option ~= "c" then
            value = binary.unpack_integer(value, 1, size, SIGNED[option])
        end
        if option ~= "x" then values[count + 1], count = value, count + 1 end
        offset = offset + size
    end
    values[count + 1] = offset + 1
    return unpack(values, 1, count + 1)
end

function struct.size(...)
    local next_field, length = fields_of(arguments.string(1, ...), true), 0
    while true do
        local option, size, padding = next_field(length)
        if not option then return length end
        if option == "s" then arguments.refuse(1, "option 's' has no fixed size") end
        if option == "c" and size == 0 then arguments.refuse(1, "option 'c0' has no fixed size") end
        length = length + padding + size
    end
end

return native.library(struct)
