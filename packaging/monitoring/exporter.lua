#!lua flags=no-writes,allow-stale
-- For redis_exporter's option -script: each number in INFO lockfence becomes redis_script_values{key="lockfence_..."}.
-- A script cannot set labels, so a value of one lock has the key lockfence_lock_METRIC:DB:NAME, which rules.yml splits.
-- The flags let it run on a disconnected replica with replica-serve-stale-data no.
local MINUTE_MS = 60 * 1000

-- The size of LOCK.TOP's table. A lock with a hung holder can rank last.
local ALL_ENTRIES = 512

-- Each metric exports the locks with the highest values, at most `locks` of them. Every new name is a new series in
-- Prometheus, so a value below `least` is left out. The metrics for alerts have room for every lock, because any
-- number of leaders can rank above a hung holder.
local LOCK_METRICS = {
  {
    name = 'waited_ms', locks = 10, least = 5000,
    value = function(entry) return entry['waited-ms'] end,
  },
  {
    name = 'waits_per_second', locks = 10, least = 1,
    value = function(entry) return 1000 * entry['waits'] / entry['window-ms'] end,
  },
  {
    name = 'refusals_per_second', locks = 10, least = 1,
    value = function(entry) return 1000 * entry['refusals'] / entry['window-ms'] end,
  },
  {
    name = 'longest_wait_ms', locks = 10, least = 1000,
    value = function(entry) return entry['longest-ms'] end,
  },
  {
    name = 'stuck_ms', locks = ALL_ENTRIES, least = MINUTE_MS,
    value = function(entry) return entry['waiters'] > 0 and entry['longest-ms'] or 0 end,
  },
  {
    name = 'held_ms', locks = ALL_ENTRIES, least = MINUTE_MS,
    value = function(entry) return entry['turned-away-ms'] < 10 * MINUTE_MS and entry['held-ms'] or 0 end,
  },
}

-- A byte other than printable ASCII, or a backslash, and any UTF-8 continuation bytes after it.
local SEQUENCE = '[^\32-\91%]\94-\126][\128-\191]*'

-- The valid UTF-8 characters of several bytes, without control characters.
local PRINTABLE = {
  '^\194[\160-\191]',
  '^[\195-\223][\128-\191]',
  '^\224[\160-\191][\128-\191]',
  '^[\225-\236\238\239][\128-\191][\128-\191]',
  '^\237[\128-\159][\128-\191]',
  '^\240[\144-\191][\128-\191][\128-\191]',
  '^[\241-\243][\128-\191][\128-\191][\128-\191]',
  '^\244[\128-\143][\128-\191][\128-\191]',
}

local values = {}

local function export(key, number)
  table.insert(values, key)
  table.insert(values, tostring(number))
end

-- A table that computes each value on first use. With it, gsub calls no function for text that it has seen before.
local function memoized(compute)
  return setmetatable({}, {
    __index = function(known, key)
      known[key] = compute(key)
      return known[key]
    end,
  })
end

local escapes = memoized(function(byte) return string.format('\\x%02x', byte:byte()) end)

local sequences = memoized(function(sequence)
  for _, pattern in ipairs(PRINTABLE) do
    local character = sequence:match(pattern)
    if character then return character .. sequence:sub(#character + 1):gsub('.', escapes) end
  end
  return sequence:gsub('.', escapes)
end)

-- A name can be any bytes, but a label must be UTF-8. Every byte that is not printable becomes \xNN.
local labels = memoized(function(name) return name:gsub(SEQUENCE, sequences) end)

-- Returns nil if the server lacks LOCK.TOP or refuses it. Asking first keeps each scrape out of ACL LOG.
local function read_top()
  local exists, allowed = pcall(redis.acl_check_cmd, 'LOCK.TOP')
  if not (exists and allowed) then return nil end
  local reply = redis.pcall('LOCK.TOP', ALL_ENTRIES)
  if reply.err then return nil end

  local entries = {}
  for _, fields in ipairs(reply) do
    local entry = {}
    for i = 1, #fields, 2 do entry[fields[i]] = fields[i + 1] end
    table.insert(entries, entry)
  end
  return entries
end

-- Returns the highest value that it has exported, or 0.
local function export_locks(metric, entries)
  local ranked = {}
  for _, entry in ipairs(entries) do
    local value = metric.value(entry)
    if value >= metric.least then table.insert(ranked, { entry = entry, value = value }) end
  end
  if #ranked > metric.locks then table.sort(ranked, function(a, b) return a.value > b.value end) end

  -- Truncated names can be equal, and the highest value counts.
  local by_lock, highest = {}, 0
  for i = 1, math.min(#ranked, metric.locks) do
    local entry, value = ranked[i].entry, ranked[i].value
    local lock = entry['db'] .. ':' .. labels[entry['lock']]
    by_lock[lock] = math.max(value, by_lock[lock] or 0)
    highest = math.max(value, highest)
  end
  for lock, value in pairs(by_lock) do export('lockfence_lock_' .. metric.name .. ':' .. lock, value) end
  return highest
end

local info = redis.call('INFO', 'lockfence')
export('lockfence_loaded', info:find('lockfence_version:') and 1 or 0)

-- Only the replica can report this: its primary cannot tell a lost replica from one that was removed on purpose.
export('lockfence_link_down', redis.call('INFO', 'replication'):find('master_link_status:down') and 1 or 0)

-- Numbers only: the exporter stops at any other value, such as the version.
for name, number in info:gmatch('(lockfence_[%w_]+):(%d+)\r') do
  export(name, number)
end

local entries = read_top()
export('lockfence_top_readable', entries and 1 or 0)

local highest = {}
for _, metric in ipairs(LOCK_METRICS) do
  highest[metric.name] = export_locks(metric, entries or {})
end

-- Tells the rules that a long wait has a name, even if the user has dropped that lock's series.
export('lockfence_named_stuck_ms', highest.stuck_ms)
return values
