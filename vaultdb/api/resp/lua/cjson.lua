-- The `cjson` library and its settings.
local arguments, native = require("arguments"), require("native")
local decoder, encode = require("json_decoder"), require("json_encoder")

local INT_MAX = 2^31 - 1
local DEFAULTS = {
    decode_invalid_numbers = true, decode_max_depth = 1000,
    encode_invalid_numbers = false, encode_keep_buffer = true, encode_max_depth = 1000, encode_number_precision = 14,
    sparse_convert = false, sparse_ratio = 2, sparse_safe = 10,
}

-- An option is a function that changes its setting unless the argument at `position` is nil, and returns the setting.
local function integer(name, least, most)
    return function(settings, position, ...)
        if select(position, ...) ~= nil then
            local value = arguments.int(position, ...)
            if value < least or value > most then
                arguments.refuse(1, "expected integer between " .. least .. " and " .. most)
            end
            settings[name] = value
        end
        return settings[name]
    end
end

local function switch(name, third_choice)
    return function(settings, position, ...)
        local value = select(position, ...)
        if type(value) == "boolean" then
            settings[name] = value
        elseif value ~= nil then
            value = arguments.string(position, ...):match("^%Z*")
            if value ~= "on" and value ~= "off" and value ~= third_choice then
                arguments.refuse(position, "invalid option '" .. value .. "'")
            end
            settings[name] = value == third_choice and value or value == "on"
        end
        return settings[name]
    end
end

local OPTIONS = {
    decode_invalid_numbers = {switch("decode_invalid_numbers")},
    decode_max_depth = {integer("decode_max_depth", 1, INT_MAX)},
    encode_invalid_numbers = {switch("encode_invalid_numbers", "null")},
    encode_keep_buffer = {switch("encode_keep_buffer")}, -- It affects no result, in Valkey either.
    encode_max_depth = {integer("encode_max_depth", 1, INT_MAX)},
    encode_number_precision = {integer("encode_number_precision", 1, 14)},
    encode_sparse_array = {
        switch("sparse_convert"), integer("sparse_ratio", 0, INT_MAX), integer("sparse_safe", 0, INT_MAX),
    },
}

-- Returns a library with its own settings, and a function that resets them.
local function new()
    local settings = DEFAULTS
    local cjson = {_NAME = "cjson", _VERSION = "2.1.0", null = decoder.NULL}
    function cjson.new() return (new()) end
    function cjson.encode(...)
        if select("#", ...) ~= 1 then arguments.refuse(1, "expected 1 argument") end
        return encode(..., settings)
    end
    function cjson.decode(...)
        if select("#", ...) ~= 1 then arguments.refuse(1, "expected 1 argument") end
        return decoder.decode(arguments.string(1, ...), settings)
    end
    for name, options in pairs(OPTIONS) do
        cjson[name] = function(...)
            if select("#", ...) > #options then arguments.refuse(#options + 1, "found too many arguments") end
            if settings == DEFAULTS then settings = setmetatable({}, {__index = DEFAULTS}) end
            local values = {}
            for position, option in ipairs(options) do values[position] = option(settings, position, ...) end
            return unpack(values)
        end
    end
    return native.library(cjson), function() settings = DEFAULTS end
end

local library, reset = new()
return {library = library, reset = reset}
