#!/usr/bin/env bash
# usage: librfs/programs.sh LIBRARY A B [PART...]
# Runs real programs under the preload library LIBRARY. A and B are the same directory on two mounts, or twice on one.
# Each part checks its bytes, and that some of them took the ring. The default is all parts; one whose program is missing is skipped.
#
#   shell    redirections, compared with a local directory
#   copies   cp, dd and tar from one mount to the other
#   sqlite   two writers, one on each mount
#   fio      writes on A, verified on B
#   fsx      ltp/fsx of xfstests, as $FSX or in $PATH
#   ior      POSIX and MPI-IO, as $IOR or in $PATH; half of the ranks use each mount
#   hdf5     collective and independent writes to one file from both mounts; needs h5pcc
#   testpar  HDF5's own parallel tests, with OMPIO and ROMIO; needs the directory testpar of its build in $PATH
set -euo pipefail
if (($# < 3)); then
	sed -n '2,/^set/s/^# \?//p' "$0" >&2
	exit 2
fi
library=$(realpath -e "$1") here=$(dirname "$(realpath "$0")")
a=$(mktemp -d "$(realpath -e "$2")/programs.XXXXXX")
b=$(realpath -e "$3")/${a##*/}
local=$(mktemp -d)
trap 'rm -rf "$a" "$local"' EXIT
shift 3
export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 OMPI_MCA_rmaps_base_oversubscribe=1 OMPI_MCA_btl=self,vader OMPI_MCA_mpi_yield_when_idle=1
preload=(env "LD_PRELOAD=$library" RFS_PRELOAD_EAGER=1 RFS_PRELOAD_DEBUG=1)

# ranks COMMAND... runs two ranks in A and two in B.
ranks() { mpirun -n 2 -wdir "$a" "${preload[@]}" "$@" : -n 2 -wdir "$b" "${preload[@]}" "$@"; }

part_shell() {
	cat >"$local/script" <<-'END'
		echo one >f; echo two >>f; { echo three; seq 30000 | cat; (echo four); echo five; } >g
		exec 3>h 4<g 5>&3
		read -r first <&4; echo "$first" >&3; head -c 5000 <&4 >&5; echo end >&3; cat <&4 >&5
		exec 3>&- 5>&- 6<>g
		read -r first <&6; echo over >&6; tr 0-9 a-j <g >i
		for i in 1 2 3; do (for _ in 1 2 3 4 5; do echo "writer $i"; done) & done >j; wait; sort -o j j
		while read -r line; do echo "$line."; done <f >k; : >f; echo new >>f
	END
	for shell in sh bash; do
		mkdir "$a/$shell" "$local/$shell"
		(cd "$local/$shell" && $shell -e "$local/script")
		(cd "$a/$shell" && "${preload[@]}" $shell -e "$local/script")
		diff -r "$local/$shell" "$b/$shell"
	done
}

part_copies() {
	mkdir "$local/tree" "$b/tar"
	for size in 0 1 4096 200000 3000001; do head -c $size /dev/urandom >"$local/tree/$size"; done
	"${preload[@]}" cp -r --reflink=never "$local/tree" "$a/cp"
	"${preload[@]}" tar -cf "$a/tree.tar" -C "$b/cp" .
	"${preload[@]}" dd if="$b/tree.tar" of="$a/dd.tar" ibs=47008 obs=1500000 status=none
	"${preload[@]}" tar -xf "$b/dd.tar" -C "$b/tar"
	diff -r "$local/tree" "$a/tar"
}

part_sqlite() {
	local rows="insert into t select value, randomblob(3000) from generate_series(1, 20);" pids=()
	"${preload[@]}" sqlite3 "$a/db" 'create table t(n, b); create index i on t(n)'
	for dir in "$a" "$b"; do
		"${preload[@]}" sqlite3 -bail -cmd '.timeout 600000' "$dir/db" "$rows $rows $rows" &
		pids+=($!)
	done
	for pid in "${pids[@]}"; do wait "$pid"; done
	[ "$("${preload[@]}" sqlite3 "$b/db" 'delete from t where n > 10; vacuum; pragma integrity_check; select sum(n) from t')" = $'ok\n330' ]
}

part_fio() {
	for job in 'psync --rw=write --bs=1M' 'sync --rw=randwrite --bsrange=512-64k --thread' 'vsync --rw=write --bs=47008 --iodepth=8' 'pvsync2 --rw=randwrite --bs=3M --direct=1'; do
		read -ra options <<<"--name=${job%% *} --ioengine=$job --numjobs=3 --size=24M --verify=crc32c --verify_fatal=1 --verify_state_save=0"
		"${preload[@]}" fio --directory="$a" "${options[@]}"
		"${preload[@]}" fio --directory="$b" "${options[@]}" --verify_only
	done
}

part_fsx() {
	"${preload[@]}" "$program" -q -N 5000 -R -W -P "$local" "$a/fsx1"
	"${preload[@]}" "$program" -q -N 3000 -P "$local" "$a/fsx2"
	"${preload[@]}" "$program" -q -N 500 -R -W -l 9000000 -o 3000000 -P "$local" "$a/fsx3"
}

part_ior() {
	for api in POSIX MPIIO 'MPIIO -c'; do
		for layout in '-t 47008 -b 47008 -s 200' '-t 1m -b 16m'; do
			read -ra options <<<"-a $api $layout"
			ranks "$program" "${options[@]}" -w -W -r -R -C -Q 2 -G 7 -o ior
		done
	done
}

part_hdf5() {
	(cd "$local" && h5pcc -shlib -o hdf5 "$here/test/testdata/hdf5.c")
	(cd "$local" && mpirun -n 4 ./hdf5)
	ranks "$local/hdf5"
	h5diff "$local/test.h5" "$b/test.h5"
}

# suite IO TEST... runs those of HDF5's tests that are in $PATH, with a value of Open MPI's parameter io.
suite() {
	local -x OMPI_MCA_io=$1
	for test in "${@:2}"; do
		command -v "$test" >/dev/null || continue
		echo "$test with $1" >&3
		ranks "$(command -v "$test")" || [ "$test" = t_pflush1 ] # that one exits with open files, which t_pflush2 then reads
	done
}

part_testpar() {
	local all=(t_mpi t_pread t_pshutdown t_prestart t_init_term t_pflush1 t_pflush2 testphdf5 t_shapesame t_filters_parallel t_cache)
	ln -s "$(dirname "$(command -v "$program")")/t_cache_image" "$a" # it starts itself from the working directory
	suite ompio "${all[@]}"
	suite ^ompio "${all[@]}" t_bigio t_cache_image # with OMPIO these two hang on a local disk, too
}

(($#)) || set -- shell copies sqlite fio fsx ior hdf5 testpar
for part; do
	case $part in
	shell | copies) program=tar ;;
	sqlite) program=sqlite3 ;;
	fio) program=fio ;;
	fsx) program=${FSX:-fsx} ;;
	ior) program=${IOR:-ior} ;;
	hdf5) program=h5pcc ;;
	testpar) program=testphdf5 ;;
	*) echo "$0: no part is named $part; run it without arguments for a list" >&2 && exit 2 ;;
	esac
	if ! command -v "$program" >/dev/null; then
		echo "$part: skipped, since $program is missing"
		continue
	fi
	"part_$part" 3>&2 >"$local/log" 2>&1 & # in a condition, a function would go on after an error
	if ! wait $! || ! awk -v part="$part" '/^rfs-preload: .* by ring: / { ring += $6 + $9; fuse += $13 + $16 }
		END { printf "%s: %.0f bytes by ring, %.0f through FUSE\n", part, ring, fuse; exit !ring }' "$local/log"; then
		tail -n 40 "$local/log" >&2
		echo "$part: failed" >&2
		exit 1
	fi
done
