-- Decodes JSON as lua-cjson 2.1.0 does, with the same error messages.
local error, tonumber, concat, floor = error, tonumber, table.concat, math.floor
local byte, char, find, match, sub = string.byte, string.char, string.find, string.match, string.sub

local NULL = newproxy(true)
getmetatable(NULL).__tostring = function() return "userdata: (nil)" end
getmetatable(NULL).__metatable = false

local PUNCTUATION = {
    [byte("{")] = "T_OBJ_BEGIN", [byte("}")] = "T_OBJ_END", [byte("[")] = "T_ARR_BEGIN", [byte("]")] = "T_ARR_END",
    [byte(",")] = "T_COMMA", [byte(":")] = "T_COLON", [0] = "T_END",
}
local WHITESPACE = {[byte(" ")] = true, [byte("\t")] = true, [byte("\n")] = true, [byte("\r")] = true}
local ESCAPES = {['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t"}
local QUOTE, BACKSLASH, COLON, COMMA, MINUS, ZERO, NINE = byte('"\\:,-09', 1, 7)

local function utf8(code)
    if code < 0x80 then return char(code) end
    local last = 0x80 + code % 64
    if code < 0x800 then return char(0xc0 + floor(code / 64), last) end
    local middle = 0x80 + floor(code / 64) % 64
    if code < 0x10000 then return char(0xe0 + floor(code / 2^12), middle, last) end
    return char(0xf0 + floor(code / 2^18), 0x80 + floor(code / 2^12) % 64, middle, last)
end

-- Returns the character of a \u escape or of a surrogate pair, and the position after it. Returns nil if it is invalid.
local function unicode_escape(text, at)
    local code = tonumber(match(text, "^\\u(%x%x%x%x)", at) or "", 16)
    if not code then return nil end
    if code < 0xd800 or code > 0xdfff then return utf8(code), at + 6 end
    local low = code < 0xdc00 and match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6)
    if low then return utf8(0x10000 + code % 1024 * 1024 + tonumber(low, 16) % 1024), at + 12 end
end

-- The functions for tokens return the token's type, its position, the position after it, and its value. An invalid
-- token has a description in place of its type.
local function string_token(text, start)
    local plain, at = match(text, '^([^"\\%z]*)()', start + 1)
    if byte(text, at) == QUOTE then return "T_STRING", start, at + 1, plain end
    local parts = {plain}
    while byte(text, at) == BACKSLASH do
        local letter = sub(text, at + 1, at + 1)
        local character, after = ESCAPES[letter], at + 2
        if letter == "u" then character, after = unicode_escape(text, at) end
        if not character then return letter == "u" and "invalid unicode escape code" or "invalid escape code", at end
        plain, at = match(text, '^([^"\\%z]*)()', after)
        parts[#parts + 1] = character .. plain
    end
    if byte(text, at) ~= QUOTE then return "unexpected end of string", at end
    return "T_STRING", start, at + 1, concat(parts)
end

-- Takes the longest prefix that is a number, as C's `strtod` does.
local function number_token(text, start)
    local candidate = match(text, "^[%w.+-]+", start)
    for length = #candidate, 1, -1 do
        local number = tonumber(candidate)
        if number then return "T_NUMBER", start, start + length, number end
        candidate = sub(candidate, 1, -2)
    end
    return "invalid number", start
end

-- Returns a true value for what `strtod` accepts and JSON does not.
local function is_invalid_number(text, at)
    return find(text, "^%+", at) or find(text, "^%-?0[xX%d]", at) or find(text, "^%-?[iI][nN][fF]", at)
        or find(text, "^%-?[nN][aA][nN]", at)
end

local function next_token(text, at, settings)
    local first = byte(text, at) or 0
    if WHITESPACE[first] then
        at = match(text, "^[ \t\n\r]*()", at)
        first = byte(text, at) or 0
    end
    if PUNCTUATION[first] then return PUNCTUATION[first], at, at + 1 end
    if first == QUOTE then return string_token(text, at) end
    if first == MINUS or (first >= ZERO and first <= NINE) then
        if not settings.decode_invalid_numbers and is_invalid_number(text, at) then return "invalid number", at end
        return number_token(text, at)
    end
    local word = sub(text, at, at + 3)
    if word == "true" then return "T_BOOLEAN", at, at + 4, true end
    if word == "null" then return "T_NULL", at, at + 4, NULL end
    if sub(text, at, at + 4) == "false" then return "T_BOOLEAN", at, at + 5, false end
    if settings.decode_invalid_numbers and is_invalid_number(text, at) then return number_token(text, at) end
    return "invalid token", at
end

local function refuse(expected, token, at)
    error("Expected " .. expected .. " but found " .. token .. " at character " .. at, 0)
end

-- Returns the value that begins with the given token, and the position after it.
local function parse(text, settings, depth, token, start, at, value)
    if value ~= nil then return value, at end
    local is_object = token == "T_OBJ_BEGIN"
    if not is_object and token ~= "T_ARR_BEGIN" then refuse("value", token, start) end
    if depth > settings.decode_max_depth then
        error("Found too many nested data structures (" .. depth .. ") at character " .. start, 0)
    end
    local result, key, closing = {}, 0, is_object and "T_OBJ_END" or "T_ARR_END"
    token, start, at, value = next_token(text, at, settings)
    if token == closing then return result, at end
    while true do
        if is_object then
            if token ~= "T_STRING" then refuse("object key string", token, start) end
            key = value
            if byte(text, at) == COLON then
                at = at + 1
            else
                token, start, at = next_token(text, at, settings)
                if token ~= "T_COLON" then refuse("colon", token, start) end
            end
            token, start, at, value = next_token(text, at, settings)
        else
            key = key + 1
        end
        if value == nil then value, at = parse(text, settings, depth + 1, token, start, at) end
        result[key] = value
        if byte(text, at) == COMMA then
            at = at + 1
        else
            token, start, at = next_token(text, at, settings)
            if token == closing then return result, at end
            if token ~= "T_COMMA" then
                refuse(is_object and "comma or object end" or "comma or array end", token, start)
            end
        end
        token, start, at, value = next_token(text, at, settings)
    end
end

local function decode(text, settings)
    if #text >= 2 and (byte(text, 1) == 0 or byte(text, 2) == 0) then
        error("JSON parser does not support UTF-16 or UTF-32", 0)
    end
    local value, at = parse(text, settings, 1, next_token(text, 1, settings))
    local token, start = next_token(text, at, settings)
    if token ~= "T_END" then refuse("the end", token, start) end
    return value
end

return {NULL = NULL, decode = decode}
