-- Defines what a script can reach, and returns the functions that compile and run scripts. Scripts share nothing: each
-- has its own globals, its own copies of the libraries, and the default settings.
local host, result, version, version_number, sources = ...

for name, source in pairs(sources) do package.preload[name] = assert(loadstring(source, "=" .. name)) end
local arguments, cjson = require("arguments"), require("cjson")
local native, random = require("native"), require("random")

local noted, pcall = native.noted, native.pcall
local error, getinfo, loadstring, pairs = error, debug.getinfo, loadstring, pairs
local collectgarbage, rawget, rawset, setfenv, setmetatable = collectgarbage, rawget, rawset, setfenv, setmetatable
local tostring, type, byte, concat = tostring, type, string.byte, table.concat
local create, resume, status, wrap = coroutine.create, coroutine.resume, coroutine.status, coroutine.wrap

local COMPILED_MAX = 500
local LEFTOVER_KIB_MAX = 8192
local STACK_MAX = 8000 -- The arguments and results of a C function.
local HANDLER_ATTEMPTS_MAX = 200

string.dump = nil
getmetatable("").__metatable = false
math.random, math.randomseed = random.random, random.randomseed

local function registering(make)
    return native.wrap(function(f)
        if type(f) ~= "function" or getinfo(f, "S").what == "C" then arguments.refuse(1, "Lua function expected") end
        return make(function(...)
            native.register_thread()
            return f(...)
        end)
    end)
end

local function checked_resume(...)
    if type((...)) ~= "thread" then error("bad argument #1 to 'resume' (coroutine expected)", 2) end
    return noted(resume(...))
end

local libraries = {
    bit = require("bit"), cjson = cjson.library, cmsgpack = require("cmsgpack"), struct = require("struct"),
    math = math, os = {clock = os.clock}, string = string, table = table,
    coroutine = {
        create = registering(create), wrap = registering(wrap),
        resume = checked_resume, running = coroutine.running, status = status, yield = coroutine.yield,
    },
    server = require("server")(host, result, version, version_number),
}

-- As in Valkey, `pcall` returns the message of an error that was raised as a table.
local function with_message(is_ok, ...)
    if is_ok or type(...) ~= "table" then return is_ok, ... end
    local message = (...).err
    if type(message) == "string" or type(message) == "number" then return false, message end
    return false, ..., message
end

-- The handler of `xpcall` runs after the stack has unwound. Lua's own `xpcall` would run it within the hook that raises
-- the error (native.lua), where further errors of library functions would be lost.
local function with_handler(handler, is_ok, ...)
    if is_ok then return true, ... end
    local fault = ...
    for _ = 1, type(handler) == "function" and HANDLER_ATTEMPTS_MAX or 0 do
        is_ok, fault = pcall(handler, fault)
        if is_ok then return false, fault end
    end
    return false, "error in error handling"
end

-- The `unpack` of Lua 5.1.5 crashes if the number of results overflows an int.
local function checked_unpack(...)
    local list = arguments.table(1, ...)
    local first = select(2, ...) == nil and 1 or arguments.int(2, ...)
    local last = select(3, ...) == nil and #list or arguments.int(3, ...)
    if last - first + 1 + select("#", ...) > STACK_MAX then error("too many results to unpack", 0) end
    return unpack(...)
end

local is_collector_tuned = false

local functions = {
    _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable, ipairs = ipairs,
    next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, rawset = rawset, select = select,
    setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type,
    unpack = native.wrap(checked_unpack),
    pcall = function(...) return with_message(pcall(...)) end,
    xpcall = function(f, ...)
        if select("#", ...) == 0 then error("bad argument #2 to 'xpcall' (value expected)", 2) end
        return with_handler(..., pcall(f))
    end,
    collectgarbage = native.wrap(function(...)
        local is_ok, value = pcall(collectgarbage, ...)
        if not is_ok then error(value, 0) end
        is_collector_tuned = is_collector_tuned or ... == "stop" or ... == "setpause" or ... == "setstepmul"
        return value
    end),
}

-- Bytecode is refused, because Lua does not verify it.
local function compile(text, name)
    if byte(text) == 27 then return nil, "bytecode is not allowed" end
    return noted(loadstring(text, name))
end

local function load_into(globals, text, name)
    local chunk, fault = compile(text, name)
    if not chunk then return nil, fault end
    return setfenv(chunk, globals)
end

local function read_all(next_piece)
    local pieces = {}
    for piece in next_piece do
        if piece == "" then break end
        if type(piece) ~= "string" and type(piece) ~= "number" then error("reader function must return a string", 0) end
        pieces[#pieces + 1] = piece
    end
    return concat(pieces)
end

-- Each of these functions creates a global of one script, when the script first uses it.
local factories = {
    redis = function(globals) return globals.server end,
    loadstring = function(globals)
        return native.wrap(function(...)
            local text = arguments.string(1, ...)
            return load_into(globals, text, select(2, ...) == nil and text or arguments.string(2, ...))
        end)
    end,
    load = function(globals)
        return function(next_piece, name)
            if type(next_piece) ~= "function" then
                error("bad argument #1 to 'load' (function expected, got " .. type(next_piece) .. ")", 2)
            end
            local is_ok, text = pcall(read_all, next_piece)
            if not is_ok then return nil, text end
            return load_into(globals, text, tostring(name or "=(load)"))
        end
    end,
}

-- A table constructor allocates the copy once, whereas a loop would grow it step by step.
for name, library in pairs(libraries) do
    local fields = {}
    for key in pairs(library) do fields[#fields + 1] = key .. " = library." .. key end
    local source = "local library = ... return function() return {" .. concat(fields, ", ") .. "} end"
    factories[name] = loadstring(source)(library)
end

-- A script that uses `_G` may iterate over it, so all globals are created then.
function factories._G(globals)
    for name, value in pairs(functions) do rawset(globals, name, value) end
    for name in pairs(factories) do
        if name ~= "_G" then local _ = globals[name] end
    end
    return globals
end

local metatable = {
    __metatable = false,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
    __index = function(globals, name)
        local value = functions[name]
        if value ~= nil then return value end
        if not factories[name] then
            error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
        end
        value = factories[name](globals)
        rawset(globals, name, value)
        return value
    end,
}

-- Returns the innermost position in the script's own code at which a thread has stopped.
local HERE = getinfo(1, "S").source
local function position_of(thread)
    for level = 0, math.huge do
        local frame = getinfo(thread, level, "Sl")
        if not frame then return "@user_script" end
        if frame.currentline > 0 and frame.source ~= HERE and frame.source ~= "=native" then
            return frame.source .. ":" .. frame.currentline
        end
    end
end

-- No metamethod of the script may run here, outside of its coroutine.
local function message_of(fault)
    if type(fault) ~= "table" then return "ERR " .. tostring(fault) end
    local message = rawget(fault, "err")
    return (type(message) == "string" or type(message) == "number") and tostring(message) or "ERR unknown error"
end

local compiled, count = {}, 0

-- Returns the compiled script, or nil and an error message. The caller handles the flags in a `#!` line.
local function compile_script(text)
    if not compiled[text] then
        local chunk, fault = compile(text:match("^#![^\n]*(.*)") or text, "@user_script")
        if not chunk then return nil, "ERR Error compiling script (new function): " .. fault end
        if count == COMPILED_MAX then compiled, count = {}, 0 end
        compiled[text], count = chunk, count + 1
    end
    return compiled[text]
end

-- Returns true and the script's result, or false, an error message, and its position if the script has run.
local function run(text, keys, values, seed)
    local chunk, fault = compile_script(text)
    if not chunk then return false, fault end
    local thread = create(setfenv(chunk, setmetatable({KEYS = keys, ARGV = values}, metatable)))
    native.begin_script(thread)
    cjson.reset()
    random.seed(seed)
    local is_ok, value = resume(thread)
    if native.has_run_out then return false, native.NO_MEMORY end
    if is_ok and status(thread) == "dead" then return true, value end
    if is_ok then value = "attempt to yield across metamethod/C-call boundary" end
    return false, message_of(value), position_of(thread)
end

-- Whether the next script can use this Lua state. Lua does not collect garbage when its memory runs out, so whatever
-- earlier scripts have left would count against the limit.
local function is_reusable()
    return native.is_intact() and not is_collector_tuned and collectgarbage("count") <= LEFTOVER_KIB_MAX
end

return compile_script, run, is_reusable
