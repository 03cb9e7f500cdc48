-- The parts of `string` that keep state or call the script. In Lua the memory limit counts their state, and the
-- errors of a callback pass unchanged.

local next_match, substitute, sub, concat = string.gmatch, string.gsub, string.sub, table.concat

function string.gmatch(subject, pattern)
  local from = 0
  local function advance(after, _, _, ...)
    from = after
    return ...
  end
  return function() return advance(next_match(subject, pattern, from)) end
end

string.gfind = string.gmatch

local function substitute_with(replace, subject, pattern, most)
  local is_anchored = sub(pattern, 1, 1) == "^"
  if is_anchored then pattern, most = sub(pattern, 2), math.min(most, 1) end
  local pieces, copied, from, count = {}, 0, 0, 0

  local function advance(after, start, finish, ...)
    if not start then return false end
    from, count = after, count + 1
    local text = replace(...)
    if not text then return true end
    if type(text) ~= "string" and type(text) ~= "number" then
      error("invalid replacement value (a " .. type(text) .. ")")
    end
    pieces[#pieces + 1] = sub(subject, copied + 1, start) .. text
    copied = finish
    return true
  end

  while count < most and advance(next_match(subject, pattern, from, is_anchored)) do end
  return concat(pieces) .. sub(subject, copied + 1), count
end

function string.gsub(subject, pattern, replacement, most)
  local replace = type(replacement) == "table" and function(key) return replacement[key] end or replacement
  if type(replace) ~= "function" then return substitute(subject, pattern, replacement, most) end
  return substitute_with(replace, subject, pattern, math.floor(most or math.huge))
end
