-- For redis_exporter's option -script: each number in INFO lockfence becomes redis_script_values{key="lockfence_..."}.
local info = redis.call('INFO', 'lockfence')
local values = { 'lockfence_loaded', info:find('lockfence_version:') and '1' or '0' }

-- Numbers only: the exporter stops at any other value, such as the version.
for name, number in info:gmatch('(lockfence_[%w_]+):(%d+)\r') do
  table.insert(values, name)
  table.insert(values, number)
end
return values
