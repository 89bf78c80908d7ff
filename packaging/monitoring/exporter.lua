#!lua flags=no-writes,allow-stale
-- For redis_exporter's option -script: each number in INFO lockfence becomes redis_script_values{key="lockfence_..."}.
-- A script cannot set labels, so a value of one lock has the key lockfence_lock_METRIC:DB:NAME, which rules.yml splits.
-- The flags let it run on a disconnected replica with replica-serve-stale-data no.
local MINUTE_MS = 60 * 1000

-- The size of LOCK.TOP's table. A lock with a hung holder can rank last.
local ALL_ENTRIES = 512

-- Each metric exports the locks with the highest values, at most `locks` of them. Every new name is a new series in
-- Prometheus, so a value below `least` is left out. The metrics for alerts have more room, because leaders also rank high.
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
    name = 'stuck_ms', locks = 100, least = MINUTE_MS,
    value = function(entry) return entry['waiters'] > 0 and entry['longest-ms'] or 0 end,
  },
  {
    name = 'held_ms', locks = 100, least = MINUTE_MS,
    value = function(entry) return entry['turned-away-ms'] < 10 * MINUTE_MS and entry['held-ms'] or 0 end,
  },
}

-- Valid UTF-8, without control characters and the backslash.
local PRINTABLE = {
  '^[\32-\91%]\94-\126]+',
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

local function printable_at(name, position)
  for _, pattern in ipairs(PRINTABLE) do
    local text = name:match(pattern, position)
    if text then return text end
  end
end

-- A name can be any bytes, but a label must be UTF-8. Every byte that is not printable becomes \xNN.
local function label(name)
  local parts, position = {}, 1
  while position <= #name do
    local text = printable_at(name, position)
    table.insert(parts, text or string.format('\\x%02x', name:byte(position)))
    position = position + (text and #text or 1)
  end
  return table.concat(parts)
end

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
  table.sort(ranked, function(a, b) return a.value > b.value end)

  -- Truncated names can be equal. The exporter keeps the last value of a key, so the highest comes last.
  for i = math.min(#ranked, metric.locks), 1, -1 do
    local entry = ranked[i].entry
    export('lockfence_lock_' .. metric.name .. ':' .. entry['db'] .. ':' .. label(entry['lock']), ranked[i].value)
  end
  return ranked[1] and ranked[1].value or 0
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
