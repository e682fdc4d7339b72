-- Slurm's burst buffer plugin for rfs: a job asks for scratch space in its script, and Slurm stages its files.
--
--	#RFS capacity=500G pool=default            space, which Slurm takes from the pool while the job has it
--	#RFS stage_in source=/proj/in destination=data
--	#RFS stage_out source=results destination=/proj/run7
--	#RFS spread                                the directories in the space go to different metadata groups
--	#RFS broadcast source=data                 into the cache of each node, by broadcast_prolog.sh
--
-- The job finds its space in $RFS_JOB_DIR. docs/admin/slurm.md says how to set this up.
--
-- The file stands beside slurm.conf. slurmctld calls the functions. job_process and paths run while slurmctld holds locks,
-- and must not wait for anything. The others run in a process of their own. Before 23.02 only setup gets uid and gid,
-- and no function gets job_info.
--
-- A job script is a user's text, and staging starts as root. So each value is checked or comes after "--".

local config = {
	rfs = "rfs",               -- the program
	key = "",                  -- the scheduler's key file; "" if SlurmUser is root, who can read that of the configuration
	mount = "/scratch",        -- where the compute nodes have rfs mounted
	size = "",                 -- the largest space, which a job gets unless it asks for less; "": no limit
	files = "",                -- the same for the number of files
	ttl = "7d",                -- the space ends by itself this long after its job, if the teardown fails
	keep = "3d",               -- results that could not be staged out stay this long
	run_as_root = "sudo -n",   -- staging runs as the job's owner, which only root can start; "" if SlurmUser is root
	broadcast = false,         -- the nodes have caches, and TaskProlog runs broadcast_prolog.sh
}

-- read_settings runs the site's file, in which lines like rfs.mount = "/lustre/rfs" change config. It returns the file's mistakes.
local function read_settings(path)
	local no_such_file = 2
	local file, err, errno = io.open(path)
	if errno == no_such_file then return {} end
	if not file then return {err .. ": all its settings are ignored: let SlurmUser read it"} end
	file:close()
	local site, wrong = loadfile(path)
	if not site then return {wrong .. ': all its settings are ignored: want lines like rfs.size = "10T"'} end

	local known, mistakes = {}, {}
	for name in pairs(config) do known[name] = true end
	rfs = config
	site()
	for name in pairs(config) do
		if not known[name] then mistakes[#mistakes + 1] = path .. ": unknown setting rfs." .. name .. ": docs/admin/slurm.md lists them" end
	end
	return mistakes
end

local mistakes = read_settings("/etc/rfs/slurm.lua")

local function quote(s) return "'" .. tostring(s):gsub("'", "'\\''") .. "'" end

-- not_found is the exit code of rfs for a job without a space.
local not_found = "4"

-- run runs a command and returns whether it succeeded, what it printed, and its exit code.
local function run(...)
	local words = {}
	for _, w in ipairs({...}) do words[#words + 1] = quote(w) end
	local p = io.popen(table.concat(words, " ") .. ' 2>&1; echo "status=$?"')
	local out = p:read("*a")
	p:close()
	local text, status = out:match("^(.-)\n?status=(%d+)\n$")
	return status == "0", text or out, status
end

-- ask runs an rfs command with the scheduler's key.
local function ask(...)
	local words = {config.rfs}
	if config.key ~= "" then words = {config.rfs, "--key-file", config.key} end
	for _, w in ipairs({...}) do words[#words + 1] = w end
	return run((table.unpack or unpack)(words))
end

-- stage runs `rfs job stage-in` or `stage-out` as root, which copies as the owner of the space.
local function stage(command, space, s)
	local words = {}
	for w in config.run_as_root:gmatch("%S+") do words[#words + 1] = w end
	for _, w in ipairs({config.rfs, "job", command}) do words[#words + 1] = w end
	if s.manifest then words[#words + 1] = "--manifest=" .. s.manifest end
	for _, w in ipairs({"--", space, s.source, s.destination}) do words[#words + 1] = w end
	return run((table.unpack or unpack)(words))
end

-- Amounts. Each of these functions returns a number, or nil for a text that it cannot read.

local byte_units = {b = 1}
for i, letter in ipairs({"k", "m", "g", "t", "p"}) do
	byte_units[letter], byte_units[letter .. "i"], byte_units[letter .. "ib"], byte_units[letter .. "b"] = 1024 ^ i, 1024 ^ i, 1024 ^ i, 1000 ^ i
end
local count_units = {[""] = 1, k = 1e3, m = 1e6, g = 1e9}
local time_units = {}
for names, length in pairs({
	["s sec second seconds"] = 1, ["m min minute minutes"] = 60, ["h hr hour hours"] = 3600, ["d day days"] = 86400, ["w week weeks"] = 604800,
}) do
	for name in names:gmatch("%a+") do time_units[name] = length end
end

local function scaled(text, units)
	local digits, unit = text:lower():match("^([%d.]+) *(%a*)$")
	return digits and tonumber(digits) and units[unit] and tonumber(digits) * units[unit]
end

local function bytes(text) return scaled(text, byte_units) end
local function count(text) return scaled(text, count_units) end

-- whole_bytes takes what Slurm reads in the same way. It would take 1 byte from the pool for 1.5T.
local function whole_bytes(text)
	return (text:match("^%d+%a+$") and not text:lower():match("i$")) and bytes(text) or nil
end

-- slurm_times are the forms of sbatch --time, with the seconds that each field stands for.
local slurm_times = {
	["^(%d+)$"] = {60}, ["^(%d+):(%d+)$"] = {60, 1}, ["^(%d+):(%d+):(%d+)$"] = {3600, 60, 1}, ["^(%d+)%-(%d+)$"] = {86400, 3600},
	["^(%d+)%-(%d+):(%d+)$"] = {86400, 3600, 60}, ["^(%d+)%-(%d+):(%d+):(%d+)$"] = {86400, 3600, 60, 1},
}

local function seconds(text)
	local sum = 0
	for pattern, lengths in pairs(slurm_times) do
		for i, field in ipairs({text:match(pattern)}) do sum = sum + tonumber(field) * lengths[i] end
	end
	local rest = text:gsub("[%d.]+ *%a+ *", function(part)
		local length = scaled(part, time_units)
		sum = sum + (length or 0)
		return length and ""
	end)
	return (rest == "" or not text:match("%a")) and sum or nil
end

-- amounts are the keys with a number: how to read it, the site's setting that bounds it, and the most that rfs takes.
local amounts = {
	capacity = {read = whole_bytes, limit = "size", most = 2 ^ 61, like = "a whole number with a unit, like 500G"},
	size = {read = bytes, limit = "size", most = 2 ^ 61, like = "a size like 500G"},
	files = {read = count, limit = "files", most = 2 ^ 61, like = "a number like 5000 or 5M"},
	ttl = {read = seconds, limit = "ttl", most = 2 ^ 32, like = "a time like 12h, 3d or 3-00:00:00"},
}

-- Directives. The functions below call refuse for what is wrong, and parse returns the reason.

local function refuse(...) error(string.format(...), 0) end

-- site_limit returns the site's bound for a key, or nil.
local function site_limit(key)
	local name = amounts[key].limit
	local text = tostring(config[name])
	if text == "" or text == "0" then return nil end
	return amounts[name].read(text) or refuse("the site's rfs.%s is %q: want %s", name, text, amounts[name].like)
end

local function amount(key, text)
	local a, limit = amounts[key], site_limit(key)
	local n = a.read(text)
	if not n or n < 1 or n > a.most then refuse("%s=%s: want %s, above 0", key, text, a.like) end
	if limit and n > limit then refuse("%s=%s: this site allows at most %s", key, text, config[a.limit]) end
	return n
end

-- next_value reads a value as a shell does, with quotes, and returns it and the rest of the line. No shell expands it, so it refuses what one would.
local function next_value(rest)
	if rest:match("^~") then refuse("~ is not expanded: write the whole path, in which %%u stands for your name") end
	local value = ""
	while rest:match("^%S") do
		local mark, part, more = rest:match("^(['\"])(.-)%1(.*)$")
		if not mark then part, more = rest:match("^([^%s'\"]+)(.*)$") end
		if not part then refuse("a quote is not closed") end
		local special = mark ~= "'" and part:match(mark and "[$`]" or "[$`*?{\\]")
		if special == "$" then refuse("variables are not expanded: %%j stands for the job's number, %%u for your name, %%d for the working directory") end
		if special then refuse("%s is not expanded: name a file or a directory, in single quotes if its name has this character", special) end
		value, rest = value .. part, more
	end
	return value, rest
end

local keys = {
	space = {capacity = true, pool = true, size = true, files = true, ttl = true},
	stage_in = {source = true, destination = true},
	stage_out = {source = true, destination = true, manifest = true},
	broadcast = {source = true},
	spread = {},
}

-- settings returns the key=value pairs of a directive, up to a comment.
local function settings(rest, known)
	local set = {}
	while rest:match("^%s*[^%s#]") do
		local key, more = rest:match("^%s*([%w_]+)=(.*)$")
		if rest:match("%S+") == "spread" then refuse("spread needs a line of its own") end
		if not key then refuse("want key=value, not %s", rest:match("%S+")) end
		if not known[key] then refuse("unknown key %s", key) end
		if set[key] then refuse("%s is given twice", key) end
		set[key], rest = next_value(more)
		if set[key] == "" then refuse("%s has no value", key) end
	end
	return set
end

-- outside returns a path that is not in the space, as an absolute one. Slurm replaces %d after the job is submitted.
local function outside(path, work_dir)
	if path:match("^/") or path:match("^%%d") or path:match("^s3://[^/]") then return path end
	if path:match("^%a%w*://") then refuse("%s: want a path or s3://BUCKET/PREFIX", path) end
	if not work_dir then refuse("%s is a relative path: write %%d/%s for one in the working directory", path, path) end
	return work_dir .. "/" .. path
end

local function check_inside(path)
	if ("/" .. path .. "/"):find("/../", 1, true) or path:match("^%a%w*://") or path:match("^%%d") then
		refuse("%s: want a path in the job's space, like data", path)
	end
end

local function staging(action, set, work_dir)
	if not (set.source and set.destination) then refuse("%s needs source=PATH and destination=PATH", action) end
	if action == "stage_in" then
		check_inside(set.destination)
		return {source = outside(set.source, work_dir), destination = set.destination}
	end
	check_inside(set.source)
	if set.destination:match("^s3://") and not set.manifest then refuse("a copy to S3 needs manifest=FILE") end
	return {source = set.source, destination = outside(set.destination, work_dir), manifest = set.manifest and outside(set.manifest, work_dir)}
end

-- broadcast returns a path on the nodes, or in the space. The job's environment has it before Slurm replaces any symbol.
local function broadcast(set)
	if not config.broadcast then refuse("this site has not set broadcasts up: run `rfs job broadcast` in the script") end
	if not set.source then refuse("broadcast needs source=PATH") end
	if set.source:match("%%") then refuse("%s: symbols are not replaced in a broadcast", set.source) end
	if not set.source:match("^/") then check_inside(set.source) end
	return set.source
end

-- add_directive adds what one directive says to wants.
local function add_directive(wants, text, work_dir)
	if text:match("^%S") then refuse("want a blank after #RFS") end
	local action, rest = text:match("^%s*(stage_%a+)(.*)$")
	if not action then action, rest = text:match("^%s*(broadcast)(.*)$") end
	if not action then action, rest = text:match("^%s*(spread)%f[%W](.*)$") end
	if not action then action, rest = "space", text end
	if not keys[action] then refuse("want stage_in or stage_out, not %s", action) end
	local set = settings(rest, keys[action])
	-- Slurm looks for these two anywhere in the line. The space must get what Slurm takes from the pool.
	if text:match("capacity=([^ ]*)") ~= set.capacity or set.capacity and text:match("pool=([^ ]*)") ~= set.pool then
		refuse("Slurm reads capacity= and pool= too: write them without quotes and tabs, and not in paths or comments")
	end
	if (set.capacity == nil) ~= (set.pool == nil) then refuse("capacity= and pool= belong together, on one line; size= needs no pool") end
	if action == "spread" then
		wants.spread = true
		return
	end
	if action == "broadcast" then return table.insert(wants.broadcast, broadcast(set)) end
	if action ~= "space" then return table.insert(wants[action], staging(action, set, work_dir)) end
	for key, value in pairs(set) do
		if wants[key] then refuse("%s is given twice", key) end
		wants[key] = amounts[key] and amount(key, value) or value
	end
	if wants.size and wants.capacity and wants.size > wants.capacity then refuse("size is more than capacity") end
end

-- directives returns what follows #RFS in each directive. As for Slurm, a backslash continues one, and they end at the first line that is
-- neither empty nor a comment. A later one is refused, since its results would be lost, unless it may be in a here-document.
local function directives(script)
	local all, continued, ended = {}, false, false
	for line in script:gmatch("[^\r\n]+") do
		ended = ended or not line:match("^#")
		if ended and line:find("<<", 1, true) then break end
		if ended and line:match("^%s*#RFS%s") then
			refuse("%s: Slurm ignores it: directives are not indented, and come before any command or line of blanks", line)
		end
		local text = not ended and line:match("^#RFS(.*)$")
		if text then
			local at = continued and #all or #all + 1
			all[at] = (all[at] or "") .. text:gsub("\\$", "")
		end
		continued = text and text:match("\\$")
	end
	return all
end

local function read_wants(path, job_info)
	local file, err = io.open(path)
	if not file then refuse("%s", err) end
	local script = file:read("*a")
	file:close()
	local wants = {stage_in = {}, stage_out = {}, broadcast = {}}
	for _, text in ipairs(directives(script)) do
		local ok, why = pcall(add_directive, wants, text, job_info and job_info.work_dir)
		if not ok then refuse("#RFS%s: %s", text, why) end
	end
	wants.size = wants.size or wants.capacity or site_limit("size")
	wants.files, wants.ttl = wants.files or site_limit("files"), wants.ttl or site_limit("ttl")
	return wants
end

-- parse returns what a job script asks for, or nil and what is wrong with it. uid and job_info may be nil.
local function parse(path, uid, job_info)
	local ok, wants = pcall(read_wants, path, job_info)
	if not ok then return nil, wants end
	if tonumber(uid or "") == 0 and #wants.stage_in + #wants.stage_out > 0 then
		return nil, "#RFS: files are never staged as root: submit the job as another user"
	end
	return wants
end

local function failed(what, text)
	text = text:gsub("^rfs: ", "") -- the program's errors have the prefix already
	slurm.log_error("rfs: %s: %s", what, text)
	return slurm.ERROR, "rfs: " .. text:gsub("%s*\n%s*", " ") -- squeue prints a job's reason in one row of its table
end

-- slurm_bb_job_process refuses a script with wrong directives when it is submitted.
function slurm_bb_job_process(job_script, uid, gid, job_info)
	local wants, err = parse(job_script, uid, job_info)
	if not wants then return slurm.ERROR, err end
	return slurm.SUCCESS
end

-- slurm_bb_pools tells Slurm the pools of the cluster and how much fits into them. While the cluster does not answer, Slurm
-- keeps what it knew. slurmctld calls it when it starts and then regularly, so it also logs the mistakes of the site's file.
function slurm_bb_pools()
	for _, mistake in ipairs(mistakes) do slurm.log_error("rfs: %s", mistake) end
	local ok, out = ask("--timeout", "10s", "pool", "ls", "--json")
	if not ok then return failed("pools", out) end
	local pools = {}
	for pool in out:gmatch("{(.-)}") do
		local name, capacity = pool:match('"name":%s*"([^"]*)"'), pool:match('"capacity":%s*(%d+)')
		if name and capacity then
			pools[#pools + 1] = string.format('{"id": "%s", "quantity": %d, "granularity": 1048576}', name, math.floor(capacity / 1048576))
		end
	end
	return slurm.SUCCESS, '{"pools": [' .. table.concat(pools, ", ") .. "]}"
end

-- link_script gives the task of an array the script of the array, and with it a directory in Slurm's state. Since 24.11, Slurm names both to
-- the functions, but no longer makes them. If this fails, the caller says that its file is missing.
local function link_script(job_script, job_info)
	local file = io.open(job_script)
	if file then return file:close() end
	local dir, state = job_script:match("^((.*)/hash%.%d/job%.%d+)/script$")
	local array = dir and job_info and tonumber(job_info.array_job_id)
	if not array or array == 0 then return end
	run("mkdir", "-p", "-m", "700", "--", dir)
	run("ln", "--", string.format("%s/hash.%.0f/job.%.0f/script", state, array % 10, array), job_script)
end

-- slurm_bb_setup makes the space. It has no time to live: nobody knows how long the job will wait in the queue, be suspended or run.
function slurm_bb_setup(job_id, uid, gid, pool, bb_size, job_script, job_info)
	link_script(job_script, job_info)
	local wants, err = parse(job_script, uid, job_info)
	if not wants then return failed("setup of job " .. job_id, err) end
	local words = {"job", "create", "--owner=" .. uid .. ":" .. gid, "--pool=" .. (wants.pool or ""),
		string.format("--size=%.0fB", wants.size or 0), string.format("--files=%.0f", wants.files or 0), "--", job_id}
	if wants.spread then table.insert(words, 3, "--spread") end
	local ok, out = ask((table.unpack or unpack)(words))
	if not ok then return failed("setup of job " .. job_id, out) end
	return slurm.SUCCESS
end

-- slurm_bb_data_in copies the job's input, before nodes are given to it.
function slurm_bb_data_in(job_id, job_script, uid, gid, job_info)
	local wants, err = parse(job_script, uid, job_info)
	if not wants then return failed("stage-in of job " .. job_id, err) end
	for _, s in ipairs(wants.stage_in) do
		local ok, out = stage("stage-in", job_id, s)
		if not ok then return failed("stage-in of job " .. job_id, out) end
	end
	return slurm.SUCCESS
end

-- slurm_bb_paths tells the job where its space is, and its task prolog what to broadcast.
function slurm_bb_paths(job_id, job_script, path_file, uid, gid, job_info)
	link_script(job_script, job_info) -- setup got another file if the directives have symbols like %a
	local file, err = io.open(path_file, "w")
	if not file then return failed("paths of job " .. job_id, err) end
	file:write("RFS_JOB_DIR=" .. config.mount .. "/jobs/" .. job_id .. "\n")
	local wants = parse(job_script, nil, {work_dir = "/"}) -- the other paths do not matter
	for i, path in ipairs(wants and wants.broadcast or {}) do file:write("RFS_BROADCAST_" .. i .. "=" .. path .. "\n") end
	file:close()
	return slurm.SUCCESS
end

-- slurm_bb_pre_run takes away a time to live that is left from an earlier run of the job. If the space is gone, Slurm queues the job again,
-- and stages anew. A cluster that does not answer is no reason for that: the job's mount waits for it.
function slurm_bb_pre_run(job_id)
	local ok, out, status = ask("job", "extend", "--forever", "--", job_id)
	if status == not_found then return failed("start of job " .. job_id, out) end
	if not ok then slurm.log_error("rfs: start of job %s: %s", job_id, out) end
	return slurm.SUCCESS
end

-- slurm_bb_post_run starts the time to live of a space without results. It never fails, since Slurm would then leave out data_out.
function slurm_bb_post_run(job_id, job_script, uid, gid, job_info)
	local wants = parse(job_script, uid, job_info)
	if wants and wants.ttl and #wants.stage_out == 0 then ask("job", "extend", string.format("--ttl=%.0fs", wants.ttl), "--", job_id) end
	return slurm.SUCCESS
end

-- keep_time returns config.keep, but at least an hour: a space must outlast the pauses between its stagings.
local function keep_time()
	local least = 3600
	return (seconds(tostring(config.keep)) or least) < least and least .. "s" or config.keep
end

-- keep_space renames the space to JOB~1 and the like, and returns that name. If an earlier call did so and was killed, it finds the name.
local function keep_space(job_id)
	local ok, out = ask("job", "end", "--keep", keep_time(), "--", job_id)
	if not ok then return nil, out end
	local kept = ("\n" .. out):match("\n/jobs/(%S+):")
	if kept then return kept end
	ok, out = ask("job", "show", "--json", "--", job_id)
	if not ok then return nil, out end
	local names = {}
	for space in out:gmatch("{(.-)}") do
		if space:match('"state": "kept"') then names[#names + 1] = space:match('"name": "([^"]*)"') end
	end
	if #names == 1 then return names[1] end
	return nil, "job " .. job_id .. " has " .. #names .. " spaces with results: copy them by hand (rfs job ls)"
end

-- overlap reports whether one destination is another, or lies in it. One result may then replace another of its name.
local function overlap(stagings)
	local function folder(s) return ((s.destination .. "/"):gsub("/%.%f[/]", ""):gsub("/+", "/")) end
	for i, a in ipairs(stagings) do
		for j, b in ipairs(stagings) do
			if i ~= j and folder(a):find(folder(b), 1, true) == 1 then return true end
		end
	end
	return false
end

-- slurm_bb_data_out copies the results. The space is kept before, so that results which cannot be copied stay for the time config.keep,
-- also if Slurm ends this function after StageOutTimeout, or slurmctld dies.
function slurm_bb_data_out(job_id, job_script, uid, gid, job_info)
	local wants, wrong = parse(job_script, uid, job_info)
	if not wants then return failed("stage-out of job " .. job_id, wrong) end
	if #wants.stage_out == 0 then return slurm.SUCCESS end
	local space, err = keep_space(job_id)
	if not space then return failed("stage-out of job " .. job_id, err) end
	local errors = {}
	for _, s in ipairs(wants.stage_out) do
		local ok, out = stage("stage-out", space, s)
		if not ok then errors[#errors + 1] = out end
	end
	if #errors > 0 then return failed("stage-out of job " .. job_id, table.concat(errors, "\n")) end
	if not overlap(wants.stage_out) then ask("job", "end", "--", space) end
	return slurm.SUCCESS
end

-- slurm_bb_job_teardown ends the space. It may come again, and for jobs that never had one. When many jobs are cancelled at once,
-- slurmctld may kill it and forget the space: `rfs job sweep` ends that.
--
-- A job with results still has its space here if data_out failed before it could keep it. Slurm is in a hurry if the job never ran, or after
-- scancel --hurry.
function slurm_bb_job_teardown(job_id, job_script, hurry)
	local wants = parse(job_script, nil, {work_dir = "/"}) -- the paths do not matter, and no version of Slurm gives job_info here
	local results = hurry ~= "true" and (not wants or #wants.stage_out > 0)
	local ok, out = ask("job", "end", "--keep", results and keep_time() or "0s", "--", job_id)
	if not ok then return failed("teardown of job " .. job_id, out) end
	return slurm.SUCCESS
end

-- slurm_bb_get_status is `scontrol show bbstat [JOB]`, which any user may run. Since 23.02, uid and gid come before the user's words.
function slurm_bb_get_status(...)
	local words = {...}
	local job = #words == 1 and words[1] or words[3]
	local ok, out
	if job then ok, out = ask("job", "show", "--", job) else ok, out = ask("job", "ls") end
	return ok and slurm.SUCCESS or slurm.ERROR, out .. "\n"
end

-- slurmctld does not start without these. Since 24.05 it asks whether a copy has finished, which it has when data_in or data_out returns.
function slurm_bb_real_size() return slurm.SUCCESS end
function slurm_bb_test_data_in() return slurm.SUCCESS end
function slurm_bb_test_data_out() return slurm.SUCCESS end
