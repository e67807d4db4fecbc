-- The load of one wrk thread: POST /wallet/transfer between two random accounts, POST
-- /wallet/transfers with a batch of such transfers, POST /wallet/transactions with several as its
-- legs, or GET of a random account.
--
-- Arguments after `--`: the file of accounts (ids separated by blanks), a name that makes the
-- transaction ids of this run unique (for reads, the query string), a seed, further header lines,
-- the number of transfers in a request (0 for reads), 1 if payer and payee are from neighbouring
-- lines of the file instead of the same line, and 1 if the transfers of a request are a transaction.

local threads = {}

function setup(thread)
  table.insert(threads, thread)
  thread:set("thread_number", #threads)
end

function init(args)
  partitions = {}
  for line in io.lines(args[1]) do
    local ids = {}
    for id in line:gmatch("%S+") do ids[#ids + 1] = id end
    if #ids > 1 then partitions[#partitions + 1] = ids end
  end
  prefix = args[2] .. "-" .. thread_number .. "-"
  math.randomseed(tonumber(args[3]) + thread_number)
  counter, rejected, first_rejection = 0, 0, ""
  query, sent_bytes = args[2], 0
  items = tonumber(args[5] or "1")
  distance = tonumber(args[6] or "0")
  is_atomic = args[7] == "1"
  local path = items > 1 and "/wallet/transfers" or "/wallet/transfer"
  if is_atomic then path = "/wallet/transactions" end
  head = "POST " .. path .. " HTTP/1.1\r\nHost: " .. wrk.host .. ":" .. wrk.port ..
    "\r\nContent-Type: application/json\r\n" .. (args[4] or "") .. "Content-Length: "
end

local random, format, parts = math.random, string.format, {}

local function leg()
  local index = random(#partitions)
  local ids, payees = partitions[index], partitions[(index - 1 + distance) % #partitions + 1]
  local payer, payee = random(#ids), random(#payees - 1)
  if payee >= payer then payee = payee + 1 end
  return '"from_account_id":"' .. ids[payer] .. '","to_account_id":"' .. payees[payee] ..
    '","amount":"' .. format("%.2f", random(100, 999) / 100) .. '","currency":"USD"'
end

local function with_id(members)
  counter = counter + 1
  return "{" .. members .. ',"transaction_id":"' .. prefix .. counter .. '"}'
end

local function read()
  local ids = partitions[random(#partitions)]
  return "GET /wallet/accounts/" .. ids[random(#ids)] .. query .. " HTTP/1.1\r\nHost: " ..
    wrk.host .. ":" .. wrk.port .. "\r\n\r\n"
end

local function post()
  local body
  if is_atomic then
    for item = 1, items do parts[item] = "{" .. leg() .. "}" end
    body = with_id('"transfers":[' .. table.concat(parts, ",") .. "]")
  elseif items > 1 then
    for item = 1, items do parts[item] = with_id(leg()) end
    body = "[" .. table.concat(parts, ",") .. "]"
  else
    body = with_id(leg())
  end
  return head .. #body .. "\r\n\r\n" .. body
end

function request()
  local text = items == 0 and read() or post()
  sent_bytes = sent_bytes + #text
  return text
end

local function is_complete(status, body)
  if items == 0 then return status == 200 end
  if items == 1 or is_atomic then return status == 201 end
  return status == 200 and not body:find('"rejected"', 1, true) and not body:find('"pending"', 1, true)
end

function response(status, headers, body)
  if not is_complete(status, body) then
    rejected = rejected + 1
    if rejected == 1 then first_rejection = status .. " " .. body:sub(1, 500) end
  end
end

-- One line that bench/loads/wrk.py reads; wrk's own report above it is for people.
function done(summary, latency, requests)
  local not_201, rejection, bytes = 0, "", summary.bytes
  for _, thread in ipairs(threads) do
    not_201 = not_201 + thread:get("rejected")
    bytes = bytes + thread:get("sent_bytes")
    if rejection == "" then rejection = thread:get("first_rejection") end
  end
  local errors = summary.errors
  io.write(format("RESULT requests=%d duration_us=%d p50_us=%d p99_us=%d not_201=%d ",
    summary.requests, summary.duration, latency:percentile(50), latency:percentile(99), not_201))
  io.write(format("connect=%d read=%d write=%d timeout=%d bytes=%d\n",
    errors.connect, errors.read, errors.write, errors.timeout, bytes))
  if rejection ~= "" then io.write("REJECTION " .. rejection:gsub("%c", " ") .. "\n") end
end
