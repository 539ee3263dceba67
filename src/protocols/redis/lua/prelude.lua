-- Builds the globals that scripts see: those of Lua 5.1 in Redis, all read-only.

local natives, call, protected_call, json_null, VALUES_MAX = ...

local error, next, rawget, select, tonumber, tostring, type = error, next, rawget, select, tonumber, tostring, type
local raw_pcall, raw_xpcall, raw_find, raw_sort, raw_sub = pcall, xpcall, string.find, table.sort, string.sub
local freeze = table.freeze

local function keep_only(library, names)
    local kept = {}
    for name in string.gmatch(names, "%S+") do
        kept[name] = true
    end
    for name in next, library do
        if not kept[name] then
            library[name] = nil
        end
    end
end

-- Functions in Rust return whether they succeeded, and then their results or a message.

local function results_of(has_succeeded, ...)
    if has_succeeded then
        return ...
    end
    error((...), 3)
end

for _, library in next, natives do
    for name, native in next, library do
        library[name] = function(...)
            if select("#", ...) > VALUES_MAX then
                error("too many arguments", 2)
            end
            return results_of(native(...))
        end
    end
end

local own = natives.own

-- Errors

-- A script catches a command's error as a string.
local function outcome_of(has_succeeded, ...)
    if has_succeeded then
        return true, ...
    end
    local problem = ...
    if type(problem) == "table" and type(rawget(problem, "err")) == "string" then
        return false, problem.err
    end
    return false, problem
end

local globals = _G

function globals.pcall(...)
    return outcome_of(raw_pcall(...))
end

function globals.xpcall(body, handler)
    return raw_xpcall(body, function(problem)
        return handler(problem)
    end)
end

-- The first error of a process loads the tables for unwinding. No script should pay for that.
raw_pcall(error)

-- Luau's own versions of these can run for seconds without a step at which to stop them.

local function is_less(one, other)
    return one < other
end

function table.sort(list, order)
    raw_sort(list, order or is_less)
end

local function found_or_matched(text, sought, start, first, ...)
    if first == false then
        return raw_find(text, sought, start)
    end
    return first, ...
end

function string.find(text, sought, start, is_plain)
    if type(text) == "string" and type(sought) == "string" and #text * #sought > 65536 then
        return found_or_matched(text, sought, start, own.find(text, sought, start, is_plain))
    end
    return raw_find(text, sought, start, is_plain)
end

-- The redis library

local function refuse(message)
    error({ err = "ERR " .. message })
end

local redis = {
    call = call,
    pcall = protected_call,
    LOG_DEBUG = 0,
    LOG_VERBOSE = 1,
    LOG_NOTICE = 2,
    LOG_WARNING = 3,
    REPL_NONE = 0,
    REPL_AOF = 1,
    REPL_SLAVE = 2,
    REPL_REPLICA = 2,
    REPL_ALL = 3,
    REDIS_VERSION = "7.2.4",
    REDIS_VERSION_NUM = 0x070204,
}

local function is_one_string(...)
    return select("#", ...) == 1 and type((...)) == "string"
end

function redis.status_reply(...)
    if not is_one_string(...) then
        return { err = "ERR wrong number or type of arguments" }
    end
    return { ok = (...) }
end

function redis.error_reply(...)
    if not is_one_string(...) then
        return { err = "ERR wrong number or type of arguments" }
    end
    local text = ...
    if raw_sub(text, 1, 1) == "-" then
        text = raw_sub(text, 2)
    end
    -- The first of several words is the error's code.
    return { err = raw_find(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.sha1hex(...)
    if select("#", ...) ~= 1 then
        refuse("wrong number of arguments")
    end
    return own.sha1hex(...)
end

function redis.log(level, ...)
    if select("#", ...) == 0 then
        refuse("redis.log() requires two arguments or more.")
    elseif not tonumber(level) then
        refuse("First argument must be a number (log level).")
    elseif tonumber(level) < redis.LOG_DEBUG or tonumber(level) > redis.LOG_WARNING then
        refuse("Invalid log level.")
    end
    own.log(...)
end

function redis.setresp(version)
    if tonumber(version) ~= 2 and tonumber(version) ~= 3 then
        refuse("RESP version must be 2 or 3.")
    end
    own.setresp(version)
end

-- The result of a script is always replicated, and never its commands.

function redis.replicate_commands()
    return true
end

function redis.set_repl(targets)
    if not tonumber(targets) or tonumber(targets) < redis.REPL_NONE or tonumber(targets) > redis.REPL_ALL then
        refuse("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
    end
end

-- What remains

keep_only(string, "byte char find format gmatch gsub len lower match rep reverse sub upper")
keep_only(table, "concat foreach foreachi getn insert maxn remove sort")
keep_only(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max min modf pi
    pow rad sin sinh sqrt tan tanh]])
keep_only(globals, [[_G assert error getmetatable ipairs math next pairs pcall rawequal rawget rawset select
    setmetatable string table tonumber tostring type unpack xpcall]])

string.gfind = string.gmatch
math.mod, math.random, math.randomseed = math.fmod, own.random, own.randomseed
natives.cjson.null = json_null
getmetatable(json_null).__tostring = function()
    return "userdata: (nil)"
end

globals._VERSION = "Lua 5.1"
globals.redis, globals.server = redis, redis
globals.bit, globals.cjson, globals.cmsgpack, globals.struct = natives.bit, natives.cjson, natives.cmsgpack, natives.struct

for name, library in next, globals do
    if type(library) == "table" and name ~= "_G" and name ~= "server" then
        freeze(library)
    end
end
freeze(getmetatable(""))
freeze(getmetatable(json_null))
freeze(setmetatable(globals, freeze({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
})))
