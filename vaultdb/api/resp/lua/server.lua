-- The `server` library, also named `redis`. The result is a function that creates it.
--
-- `host(name, ...)` is the only Python object in the Lua state, and no script can reach it. It returns true and
-- stores a value in `result[1]`, or false and stores an error message, or nil if the script must be aborted.
local native = require("native")
local error, select, tonumber, type, match, modf = error, select, tonumber, type, string.match, math.modf

local REPL_ALL = 3

local function fail(message) error({err = "ERR " .. message}) end

local function integer_of(value) return (modf(tonumber(value) or 0)) end

local function text_of(value)
    if type(value) == "string" or type(value) == "number" then return value .. "" end
end

local function single_string(make_reply)
    return function(...)
        if select("#", ...) == 1 and type(...) == "string" then return make_reply(...) end
        return {err = "ERR wrong number or type of arguments"}
    end
end

return function(host, result, version, version_number)
    local function error_of(is_ok) return is_ok == nil and error(native.ABORT) or {err = result[1]} end

    local function value_of(is_ok)
        if not is_ok then error(error_of(is_ok)) end
        return result[1]
    end

    local server = {
        LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
        REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = REPL_ALL,
        REDIS_VERSION = version, REDIS_VERSION_NUM = version_number,
        SERVER_NAME = "vaultdb", VALKEY_VERSION = "9.0.0", VALKEY_VERSION_NUM = 0x090000,
    }

    function server.call(...) return value_of(host("call", ...)) end

    function server.pcall(...)
        local is_ok = host("call", ...)
        if not is_ok then return error_of(is_ok) end
        return result[1]
    end

    function server.acl_check_cmd(...) return value_of(host("acl_check_cmd", ...)) end

    server.status_reply = single_string(function(text) return {ok = text} end)

    -- The first word is the error code, and a message of one word gets the code ERR.
    server.error_reply = single_string(function(text)
        text = match(text, "^%-?(%Z*)")
        local code, message = match(text, "^([^ ]*) [\r\n]*(.-)[\r\n]*$")
        return {err = code and code .. " " .. message or "ERR " .. text}
    end)

    function server.sha1hex(...)
        if select("#", ...) ~= 1 then fail("wrong number of arguments") end
        return value_of(host("sha1hex", text_of(...) or ""))
    end

    function server.log(level, ...)
        local values, words = {...}, {}
        if select("#", ...) == 0 then fail("server.log() requires two arguments or more.") end
        if not tonumber(level) then fail("First argument must be a number (log level).") end
        level = integer_of(level)
        if not (level >= server.LOG_DEBUG and level <= server.LOG_WARNING) then fail("Invalid log level.") end
        for position = 1, select("#", ...) do words[#words + 1] = text_of(values[position]) end
        value_of(host("log", level, table.concat(words, " ")))
    end

    function server.setresp(...)
        if select("#", ...) ~= 1 then fail("server.setresp() requires one argument.") end
        local protocol = integer_of(...)
        if protocol ~= 2 and protocol ~= 3 then fail("RESP version must be 2 or 3.") end
        value_of(host("setresp", protocol))
    end

    function server.set_repl(...)
        if select("#", ...) ~= 1 then fail("server.set_repl() requires one argument.") end
        if integer_of(...) ~= REPL_ALL then fail("VaultDB replicates every write, so only REPL_ALL is supported.") end
    end

    -- Valkey also does no more than this, unless its debugger is running.
    function server.replicate_commands() return true end
    function server.breakpoint() return false end
    function server.debug() end

    return native.library(server)
end
