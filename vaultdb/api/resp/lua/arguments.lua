-- Checks the arguments of library functions, with the conversions and error messages of Lua's C API.
local error, select, tonumber, type, modf = error, select, tonumber, type, math.modf

local arguments = {}

-- native.lua replaces the question mark with the name that the script used for the function.
function arguments.refuse(position, reason)
    error("bad argument #" .. position .. " to '?' (" .. reason .. ")", 0)
end

local function refuse_type(expected, position, ...)
    local found = select("#", ...) < position and "no value" or type((select(position, ...)))
    arguments.refuse(position, expected .. " expected, got " .. found)
end

-- This function and the following ones take a position and all arguments, and return the argument at that position.
function arguments.number(position, ...)
    return tonumber((select(position, ...))) or refuse_type("number", position, ...)
end

-- Converts as a cast to C's `long` does on x86-64.
function arguments.long(position, ...)
    local number = arguments.number(position, ...)
    return number >= -2^63 and number < 2^63 and modf(number) + 0 or -2^63
end

function arguments.int(position, ...)
    local value = select(position, ...)
    if type(value) == "number" and value % 2^31 == value and value % 1 == 0 then return value + 0 end
    local low = arguments.long(position, ...) % 2^32
    return low < 2^31 and low or low - 2^32
end

function arguments.string(position, ...)
    local value = select(position, ...)
    if type(value) == "string" then return value end
    return type(value) == "number" and value .. "" or refuse_type("string", position, ...)
end

function arguments.table(position, ...)
    local value = select(position, ...)
    return type(value) == "table" and value or refuse_type("table", position, ...)
end

return arguments
