# The release's tests of its libraries pass with the trial's libraries and mount. They check that the bytes go by ring.

store() { :; }

use() {
	export LD_LIBRARY_PATH=$BIN OTHER=$PWD/other
	mkdir other calls buffers forms
	env -C calls "$RELEASED/test-library" calls
	env -C buffers "$RELEASED/test-library" buffers
	RFS_PRELOAD_EAGER=1 env -C forms rfs run -- "$RELEASED/test-preload" forms
	cp "$RELEASED/python/test_rfs.py" .
	MOUNTED=$PWD OPENBLAS_NUM_THREADS=1 PYTHONPATH=$BIN/python /usr/bin/python3 -B -m unittest test_rfs
	rm -r ./*
}
