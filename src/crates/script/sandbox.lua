-- Builds the globals of scripts. Runs once per Lua state, with the real globals, which no script can reach.
--
-- Invariant: every table that two runs share is reached only through a read-only view.

local helpers = ...
local caught, before_coroutine, note_line = helpers.caught, helpers.before_coroutine, helpers.note_line
local insert, sort, create, wrap, resume = table.insert, table.sort, coroutine.create, coroutine.wrap, coroutine.resume

local globals = {}
for _, name in ipairs {
  "_VERSION", "assert", "error", "gcinfo", "getmetatable", "ipairs", "rawequal", "select", "tonumber", "tostring", "type",
} do
  globals[name] = _G[name]
end

-- Read-only views. A view is an empty table with a metatable, so each function that ignores metatables is wrapped.

local READ_ONLY = "Attempt to modify a readonly table"
local behind = {}

local function refuse_write()
  error(READ_ONLY, 2)
end

local function view_of(real, shown_metatable)
  local view = setmetatable({}, { __index = real, __newindex = refuse_write, __metatable = shown_metatable or false })
  behind[view] = real
  return view
end

local function writable(t)
  if behind[t] then error(READ_ONLY, 0) end
  return t
end

function globals.rawset(t, ...) return rawset(writable(t), ...) end
function globals.rawget(t, ...) return rawget(behind[t] or t, ...) end
function globals.next(t, key) return next(behind[t] or t, key) end
function globals.setmetatable(t, ...) return setmetatable(writable(t), ...) end

function globals.pairs(t)
  if behind[t] then return globals.next, t, nil end
  return pairs(t)
end

-- Functions that catch errors. `caught` raises again if the script is overdue.

local function after_pcall(ok, ...)
  if ok then return true, ... end
  local raised = caught((...))
  local text = type(raised) == "table" and rawget(raised, "err")
  return false, type(text) == "string" and text or raised
end

-- The handler runs after the stack is unwound. Lua's xpcall would run it inside the hook, where no time is checked.
local function after_xpcall(handler, ok, ...)
  if ok then return true, ... end
  local _, result = pcall(handler, caught((...)))
  return false, caught(result)
end

local function after_resume(ok, ...)
  if ok then return true, ... end
  return false, caught((...))
end

function globals.pcall(...) return after_pcall(pcall(...)) end
function globals.xpcall(body, handler) return after_xpcall(handler, pcall(body)) end
function coroutine.resume(...) return after_resume(resume(...)) end

-- Work that the hook would not see.

function coroutine.create(body) before_coroutine() return create(body) end
function coroutine.wrap(body) before_coroutine() return wrap(body) end

-- Lua's C code computes with indices in 32 bits and does not check for overflow.
local INDEX_MAX = 2 ^ 30 - 1

local function is_outside(index, least)
  index = tonumber(index)
  return index and not (index >= least and index <= INDEX_MAX)
end

function globals.unpack(t, first, last)
  -- Arguments take room from the results.
  if first == nil and last == nil then return unpack(t) end
  if first and (is_outside(first, -INDEX_MAX) or is_outside(last or #t, -INDEX_MAX)) then
    error("too many results to unpack", 2)
  end
  return unpack(t, first, last)
end

-- More elements than this do not fit into memory. Only a table with holes reports such a length.
local LENGTH_MAX = 2 ^ 24

local function before_moving(t)
  if type(t) == "table" and #t > LENGTH_MAX then error("table too long", 3) end
end

function table.insert(t, ...)
  if select("#", ...) == 2 then
    if is_outside(..., 0) then error("bad argument #2 to 'insert' (position out of bounds)", 2) end
    before_moving(t)
  end
  return insert(writable(t), ...)
end

local remove = table.remove

function table.remove(t, position)
  if position then before_moving(t) end
  return remove(t, position)
end

-- A callback in C runs no instructions, so a Lua function is put around each callback.
local function counted(callback)
  return function(a, b) return callback(a, b) end
end

local function less(a, b) return a < b end
local foreach, foreachi = table.foreach, table.foreachi

function table.sort(t, order) return sort(t, order and counted(order) or less) end
function table.foreach(t, visit) return foreach(t, counted(visit)) end
function table.foreachi(t, visit) return foreachi(t, counted(visit)) end

-- Settings of the collector would outlive the run, so they are ignored.
function globals.collectgarbage(option)
  if option == "count" then return collectgarbage(option) end
  if option ~= nil and option ~= "collect" and option ~= "step" then return 0 end
  return collectgarbage(option)
end

-- Loading code.

function globals.loadstring(code) return helpers.loadstring(code, globals._G) end

function globals.load(read)
  local pieces = {}
  for piece in function() return read() end do
    if piece == "" then break end
    insert(pieces, piece)
  end
  return globals.loadstring(table.concat(pieces))
end

string.dump = nil

-- Sealing.

for _, name in ipairs { "bit", "cjson", "cmsgpack", "coroutine", "math", "os", "redis", "string", "struct", "table" } do
  globals[name] = view_of(_G[name])
end
globals.server = globals.redis
globals._G = view_of(globals, view_of {})
getmetatable("").__metatable = view_of { __index = globals.string }

local function refuse_read(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local function strict(t) return setmetatable(t, { __index = refuse_read }) end

strict(globals)

local function enter(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local has_returned, value = xpcall(script, note_line)
  globals.KEYS, globals.ARGV = false, false
  return has_returned, value
end

local shared = { globals = globals, view_of = view_of, strict = strict, refuse_write = refuse_write, note_line = note_line }

return globals._G, enter, shared
