# A spread job keeps its group, its files and its limits, which end with its space. A user's limit stays until it is
# lifted.

job=stories-limits-$TRIAL
user=$((5000 + $(cksum <<<"$TRIAL" | cut -c 1-4)))

store() {
	$CONNECTS || return 0
	rfs job create "$job" --owner 12:34 --size 1GiB --group 2 --spread
	rfs mkdir "/jobs/$job/rank"
	data 300K >"$LOCAL/result"
	rfs put "$LOCAL/result" "/jobs/$job/rank"
	rfs job limit "$job" --ops 2000 --bandwidth 1GiB
	rfs job limit --user $user --ops 500
}

use() {
	$CONNECTS || return 0
	json show job show "$job"
	is "$(field show group) $(field show spread)" "2 true"
	cmp "$LOCAL/result" "${PWD%"$HERE"}/jobs/$job/rank/result"
	json job job limit "$job"
	is "$(field job ops_per_second) $(field job bytes_per_second)" "2000 $((1 << 30))"
	json user job limit --user $user --bandwidth 1MiB
	is "$(field user ops_per_second) $(field user bytes_per_second)" "500 $((1 << 20))"
	exits 2 rfs job limit --ops 1

	rfs job limit --user $user --ops 0 --bandwidth 0
	rfs job end "$job"
	eventually are_lifted
}

are_lifted() { rfs job limit --json >"$LOCAL/left" && ! grep -E "\"$job\"|\"uid\": ?$user," "$LOCAL/left"; }
