-- Makes functions that are written in Lua behave like the C functions of Valkey's libraries.
--
-- `return f()` discards the caller's frame if `f` is a Lua function, so an error in `f` could not name the script's
-- line. The frame stays if `f` is a C function, and `coroutine.wrap` is the only way to create one in Lua. Each library
-- function therefore runs in a coroutine of its own. An error must not end that coroutine, so it is caught there, and
-- a hook raises it again in the calling thread as the C function returns.
local error, pairs, pcall, setmetatable, type = error, pairs, pcall, setmetatable, type
local getinfo, sethook, find, gsub = debug.getinfo, debug.sethook, string.find, string.gsub
local running, status, wrap, yield = coroutine.running, coroutine.status, coroutine.wrap, coroutine.yield

local NO_MEMORY = "not enough memory"
local native = {NO_MEMORY = NO_MEMORY, has_run_out = false}

-- A script that has run out of memory fails, even if it catches that error. The results of every function that catches
-- errors (`pcall`, `coroutine.resume` and `loadstring`) must therefore pass through this one.
function native.noted(is_ok, ...)
    if not is_ok and type((...)) == "string" and find((...), NO_MEMORY, -#NO_MEMORY, true) then
        native.has_run_out = true
    end
    return is_ok, ...
end

function native.pcall(...) return native.noted(pcall(...)) end

local WEAK_KEYS = {__mode = "k"}

local threads -- The set of the current script's coroutines.
local calls_in_progress = 0
local pending_error

-- Sets or clears the hook of all threads that wait for a coroutine. The innermost one is the caller.
local function hook_callers(...)
    for thread in pairs(threads) do
        local state = status(thread)
        if state == "dead" then threads[thread] = nil elseif state ~= "suspended" then sethook(thread, ...) end
    end
end

-- Level 2 is the C function, and level 3 is its caller.
local function raise_pending_error()
    hook_callers()
    calls_in_progress = calls_in_progress - 1
    if type(pending_error) == "table" then error(pending_error) end
    local name = getinfo(2, "n").name or "?"
    error(gsub(pending_error, "^(bad argument #%d+ to ')%?", function(start) return start .. name end), 3)
end

local function raise_forever() error("aborted", 0) end

-- A library function raises this value to end the script: each further instruction fails, also within `pcall`.
native.ABORT = {}

local function results_of(is_ok, ...)
    if is_ok then
        calls_in_progress = calls_in_progress - 1
        return ...
    end
    local _, fault = native.noted(false, ...)
    if fault == native.ABORT then
        calls_in_progress = calls_in_progress - 1
        hook_callers(raise_forever, "", 1)
    else
        pending_error = (type(fault) == "string" or type(fault) == "table") and fault or "internal error"
        hook_callers(raise_pending_error, "r")
    end
end

-- Returns a C function that calls `f`. `f` raises its errors without a position, and must not call a script's code.
function native.wrap(f)
    local function serve(...)
        calls_in_progress = calls_in_progress + 1
        return serve(yield(results_of(pcall(f, ...))))
    end
    return wrap(serve)
end

-- Wraps all functions of a table, in place.
function native.library(members)
    for name, member in pairs(members) do
        if type(member) == "function" then members[name] = native.wrap(member) end
    end
    return members
end

function native.begin_script(thread)
    threads, pending_error, native.has_run_out = setmetatable({[thread] = true}, WEAK_KEYS), nil, false
end

-- Each coroutine of a script must call this before it calls a library function.
function native.register_thread() threads[running()] = true end

-- Returns false if a library function has lost its coroutine, which can happen when memory runs out.
function native.is_intact() return calls_in_progress == 0 end

return native
