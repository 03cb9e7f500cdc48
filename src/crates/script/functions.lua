-- The globals of function libraries, and `register_function`. Runs once per Lua state, after `sandbox.lua`.
--
-- As in Redis, a library's body can only register functions and log. Its functions see the globals of scripts.

local sandbox, flag_names = ...
local globals, view_of, strict, note_line = sandbox.globals, sandbox.view_of, sandbox.strict, sandbox.note_line

local FUNCTIONS_MAX, NAME_BYTES_MAX, DESCRIPTION_BYTES_MAX = 1000, 256, 4096

local flag_bits = {}
for index, name in ipairs(flag_names) do flag_bits[name] = 2 ^ (index - 1) end

-- The registrations of the library whose body runs: in order, and by name in lower case.
local registered

local function refuse(...)
  error { err = "ERR " .. string.format(...) }
end

local function as_text(value)
  if type(value) == "string" or type(value) == "number" then return tostring(value) end
end

local function bits_of(flags)
  local bits = 0
  for _, flag in ipairs(flags) do
    bits = bit.bor(bits, flag_bits[string.lower(as_text(flag) or "")] or refuse("unknown flag given"))
  end
  return bits
end

local function read_named(title, arguments)
  if type(arguments) ~= "table" then
    refuse("calling %s with a single argument is only applicable to Lua table (representing named arguments).", title)
  end
  local found = { flags = 0 }
  for key, value in pairs(arguments) do
    local option = string.lower(as_text(key) or refuse("named argument key given to %s is not a string", title))
    if option == "function_name" then
      found.name = as_text(value) or refuse("function_name argument given to %s must be a string", title)
    elseif option == "description" then
      found.description = as_text(value) or refuse("description argument given to %s must be a string", title)
    elseif option == "callback" then
      if type(value) ~= "function" then refuse("callback argument given to %s must be a function", title) end
      found.callback = value
    elseif option == "flags" then
      if type(value) ~= "table" then refuse("flags argument to %s must be a table representing function flags", title) end
      found.flags = bits_of(value)
    else
      refuse("unknown argument given to %s", title)
    end
  end
  if not found.name then refuse("%s must get a function name argument", title) end
  if not found.callback then refuse("%s must get a callback argument", title) end
  return found
end

local function read_positional(title, name, callback)
  if not as_text(name) then refuse("first argument to %s must be a string", title) end
  if type(callback) ~= "function" then refuse("second argument to %s must be a function", title) end
  return { name = as_text(name), callback = callback, flags = 0 }
end

local READERS = { read_named, read_positional }

local function register(title, ...)
  if not registered then refuse("%s can only be called on FUNCTION LOAD command", title) end
  local read = READERS[select("#", ...)] or refuse("wrong number of arguments to %s", title)
  local found = read(title, ...)
  if #found.name > NAME_BYTES_MAX then refuse("a function's name has at most %d bytes", NAME_BYTES_MAX) end
  if not string.find(found.name, "^[%w_]+$") then
    refuse("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
  end
  if #(found.description or "") > DESCRIPTION_BYTES_MAX then
    refuse("a description has at most %d bytes", DESCRIPTION_BYTES_MAX)
  end
  if registered[string.lower(found.name)] then refuse("Function already exists in the library") end
  if #registered == FUNCTIONS_MAX then refuse("a library has at most %d functions", FUNCTIONS_MAX) end
  registered[string.lower(found.name)] = found
  registered[#registered + 1] = found
end

-- A message names the table that the library has used, so it is that of Redis or that of Valkey.
local body_globals = strict {}
for _, name in ipairs { "redis", "server" } do
  local title, api = name .. ".register_function", {}
  function api.register_function(...) register(title, ...) end
  for _, key in ipairs {
    "log", "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING",
    "REDIS_VERSION", "REDIS_VERSION_NUM", "SERVER_NAME", "VALKEY_VERSION", "VALKEY_VERSION_NUM",
  } do
    api[key] = redis[key]
  end
  body_globals[name] = view_of(strict(api))
end

-- The time limit can end a run at any instruction, so each entry sets all the state that it needs.
local switch = { __newindex = sandbox.refuse_write }

local function enter_body(body)
  switch.__index, registered = body_globals, {}
  local has_returned, raised = xpcall(body, note_line)
  if has_returned then return true, registered end
  return false, raised
end

local function enter_function(callback, keys, arguments)
  switch.__index, registered = globals, nil
  globals.KEYS, globals.ARGV = nil, nil
  return xpcall(function() return callback(keys, arguments) end, note_line)
end

return setmetatable({}, switch), enter_body, enter_function
