-- Encodes JSON as lua-cjson 2.1.0 does. The result is a function of a value and the settings (cjson.lua).
local error, next, rawget, type, concat, huge = error, next, rawget, type, table.concat, math.huge
local format, gsub = string.format, string.gsub
local NULL = require("json_decoder").NULL

local ESCAPES = {
    ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\127"] = "\\u007f",
    ["\b"] = "\\b", ["\f"] = "\\f", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t",
}
for code = 0, 31 do ESCAPES[string.char(code)] = ESCAPES[string.char(code)] or format("\\u%04x", code) end

local NUMBER_FORMATS = {}
for precision = 1, 14 do NUMBER_FORMATS[precision] = "%." .. precision .. "g" end

local function refuse(value, reason) error("Cannot serialise " .. type(value) .. ": " .. reason, 0) end

local function encode_number(number, settings)
    if not (number > -huge and number < huge) then
        if not settings.encode_invalid_numbers then refuse(number, "must not be NaN or Inf") end
        if settings.encode_invalid_numbers == "null" then return "null" end
        if number ~= number then return "nan" end
    end
    return format(NUMBER_FORMATS[settings.encode_number_precision], number)
end

-- Returns the length of the array that a table is encoded as, or 0 for an object.
local function array_length(value, settings)
    local count, highest = 0, 0
    for key in next, value do
        if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then return 0 end
        count = count + 1
        if key > highest then highest = key end
    end
    if settings.sparse_ratio > 0 and highest > count * settings.sparse_ratio and highest > settings.sparse_safe then
        return settings.sparse_convert and 0 or refuse(value, "excessively sparse array")
    end
    return highest
end

-- Appends to `parts`, which has `count` elements, and returns the new count.
local function encode(value, settings, parts, count, depth)
    local kind = type(value)
    if kind == "string" then
        parts[count + 1] = '"' .. gsub(value, '[%c"\\/]', ESCAPES) .. '"'
    elseif kind == "number" then
        parts[count + 1] = encode_number(value, settings)
    elseif kind == "boolean" then
        parts[count + 1] = value and "true" or "false"
    elseif value == nil or value == NULL then
        parts[count + 1] = "null"
    elseif kind ~= "table" then
        refuse(value, "type not supported")
    else
        if depth > settings.encode_max_depth then error("Cannot serialise, excessive nesting (" .. depth .. ")", 0) end
        local length = array_length(value, settings)
        if length > 0 then
            for index = 1, length do
                parts[count + 1] = index == 1 and "[" or ","
                count = encode(rawget(value, index), settings, parts, count + 1, depth + 1)
            end
            parts[count + 1] = "]"
        else
            local before = '{"'
            for key, item in next, value do
                if type(key) == "string" then
                    key = gsub(key, '[%c"\\/]', ESCAPES)
                elseif type(key) == "number" then
                    key = encode_number(key, settings)
                else
                    refuse(key, "table key must be a number or string")
                end
                parts[count + 1], before = before .. key .. '":', ',"'
                count = encode(item, settings, parts, count + 1, depth + 1)
            end
            parts[count + 1] = before == '{"' and "{}" or "}"
        end
    end
    return count + 1
end

return function(value, settings)
    local parts = {}
    encode(value, settings, parts, 0, 1)
    return concat(parts)
end
