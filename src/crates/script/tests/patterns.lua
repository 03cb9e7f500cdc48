-- Applies generated patterns, also malformed ones, to generated subjects. Returns one line per case.

local seed = 1
local function draw(count)
  seed = seed * 16807 % 2147483647
  return seed % count + 1
end

local function join(parts, most)
  local text = ""
  for _ = 2, draw(most + 1) do text = text .. parts[draw(#parts)] end
  return text
end

local function show(ok, ...)
  if not ok then return "error" end
  local text = ""
  for i = 1, select("#", ...) do text = text .. tostring((select(i, ...))) .. "," end
  return text
end

local function all(subject, pattern)
  local text = ""
  for a, b in subject:gmatch(pattern) do text = text .. show(true, a, b) end
  return text
end

local BYTES = { "a", "a", "a", "b", "b", "1", " ", "(", ")", "]", "-", "^", "B" }
local ITEMS = {
  "a", "b", ".", ".", "*", "+", "-", "?", "^", "$", "(", ")", "()", "(.-)", "(a*)", "((.)b?)", "(.+)", "%1", "%2", "%a", "%D",
  "%s", "%p", "%u", "%", "[", "]", "[a-b]", "[^a]", "[]%d-]", "%b()", "%baa", "%f[%w]",
}
local REPLACEMENTS = { "", "<%0%1%%>", "%2", 5, { a = "x", [1] = 2, b = false }, function(a, b) return b end }

local lines = {}
for i = 1, 3000 do
  local subject, pattern = join(BYTES, 8), join(ITEMS, 5)
  local first = show(pcall(string.match, subject, pattern))
  -- The gsub of Lua accepts an unfinished capture that is not used. Ours refuses it, as `match` does.
  lines[i] = first == "error" and pattern or table.concat({
    subject,
    pattern,
    show(pcall(string.find, subject, pattern, draw(20) - 10)),
    first,
    show(pcall(string.gsub, subject, pattern, REPLACEMENTS[draw(#REPLACEMENTS)], ({ 0, 2 })[draw(6)])),
    show(pcall(all, subject, pattern)),
  }, "|")
end
return table.concat(lines, ";")
