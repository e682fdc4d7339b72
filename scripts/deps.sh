#!/usr/bin/env bash
# usage: scripts/deps.sh [--optional] [demo|bench|figures|programs|test|lint|pip|slurm|site|s3|packages|cross]
# Installs the missing packages for `make demo`, `make bench-...`, `make test`, `make lint`, `make test-slurm`, `make test-site`, `make test-s3` or `make packages`, with apt
# on Debian and Ubuntu. On other systems it prints the names of the packages. Go itself must be installed already.
# With --optional, a user other than root is only told what is missing, and the script succeeds.
set -euo pipefail

optional=
if [ "${1:-}" = --optional ]; then
	[ "$(id -u)" = 0 ] || optional=yes
	shift
fi
for_what=${1:-test}
keep=
# command (or /FILE, py.MODULE, or pc.LIBRARY of pkg-config):Debian package:Fedora/RHEL package
need=("fusermount3:fuse3:fuse3")
lint=("gcc:gcc libc6-dev:gcc glibc-devel" "py.numpy:python3-numpy:python3-numpy" "py.mypy:python3-mypy:python3-mypy")
slurm=("slurmctld:slurm-wlm:slurm-slurmctld slurm-slurmd" "munged:munge:munge")
case $for_what in
demo) ;;
figures)
	need+=("curl:curl:curl" "gnuplot:gnuplot-nox:gnuplot" "mkfs.xfs:xfsprogs:xfsprogs" "glusterd:glusterfs-server:glusterfs-server"
		"mfsmaster:moosefs-master:moosefs-master" "mfschunkserver:moosefs-chunkserver:moosefs-chunkserver" "mfsmount:moosefs-client:moosefs-client")
	;&
bench) need+=("fio:fio:fio") ;;
programs) # Debian has no pyarrow
	need+=("py.numpy:python3-numpy:python3-numpy" "py.h5py:python3-h5py:python3-h5py" "py.netCDF4:python3-netcdf4:python3-netcdf4"
		"gcc:gcc libc6-dev:gcc glibc-devel" "gfortran:gfortran:gcc-gfortran" "samtools:samtools:samtools" "git:git:git" "tar:tar:tar"
		"py.zarr:python3-zarr:python3-zarr" "mpicc:openmpi-bin libopenmpi-dev:openmpi-devel" "/usr/include/pnetcdf.h:libpnetcdf-dev:")
	;;
site) need+=("sshd:openssh-server:openssh-server" "ssh:openssh-client:openssh-clients" "tc:iproute2:iproute iproute-tc" "mkfs.ext4:e2fsprogs:e2fsprogs" "pgrep:procps:procps-ng" "jq:jq:jq" "${slurm[@]}") ;;
slurm) need+=("${slurm[@]}" "py.mpi4py:python3-mpi4py:python3-mpi4py-openmpi" "pkg-config:pkg-config:pkgconf-pkg-config" "pc.pmix:libpmix-dev:pmix-devel" "pgrep:procps:procps-ng") ;; # srun loads libpmix.so
s3) need+=("curl:curl:curl" "aws:awscli:awscli2" "rclone:rclone:rclone" "s3cmd:s3cmd:s3cmd" "py.boto3:python3-boto3:python3-boto3") ;; # Debian has no pyarrow
packages)
	need=("gcc:gcc libc6-dev:gcc glibc-devel" "objdump:binutils:binutils" "pkg-config:pkg-config:pkgconf-pkg-config"
		"pc.libibverbs:libibverbs-dev libc6-dev:rdma-core-devel" "pc.libdpdk:libdpdk-dev:dpdk-devel")
	;;
cross)
	keep=--no-remove # apt would remove gcc-multilib for the cross compiler
	need=("aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu:gcc-aarch64-linux-gnu" "/usr/aarch64-linux-gnu/include/stdio.h:libc6-dev-arm64-cross:")
	;;
test)
	# scripts/cluster.sh needs ip and nsenter. Tests run the other programs on a mount.
	need+=("git:git:git" "tar:tar:tar" "rsync:rsync:rsync"
		"fio:fio:fio" "sqlite3:sqlite3:sqlite" "setfattr:attr:attr" "setfacl:acl:acl" "lua5.1:lua5.1:compat-lua" "make:make:make"
		"ip:iproute2:iproute" "nsenter:util-linux:util-linux" "mkfs.ext4:e2fsprogs:e2fsprogs" "mkfs.xfs:xfsprogs:xfsprogs" "pkill:procps:procps-ng"
		"py.scipy:python3-scipy:python3-scipy" "py.pandas:python3-pandas:python3-pandas" "py.sympy:python3-sympy:python3-sympy")
	# The status page is tested in a browser, the dashboard and the alerts in Prometheus.
	need+=("chromium:chromium fonts-dejavu-core:chromium" "prometheus:prometheus:golang-github-prometheus")
	# The race detector and librfs need a C compiler, and the Python module needs NumPy.
	need+=("pkg-config:pkg-config:pkgconf-pkg-config" "${lint[@]}")
	;;
lint) need=("${lint[@]}") ;;
pip) need=("py.pip:python3-pip:python3-pip") ;;
*)
	echo "usage: scripts/deps.sh [--optional] [demo|bench|figures|programs|test|lint|pip|slurm|site|s3|packages|cross]" >&2
	exit 2
	;;
esac

want=$(sed -n 's/^go //p' "$(dirname "$0")/../go.mod")
command -v go >/dev/null || {
	echo "deps: Go is missing: install Go $want or newer from https://go.dev/dl/ and put it in PATH" >&2
	exit 1
}
have=$(go env GOVERSION | sed 's/^go//; s/[^0-9.].*//')
[ "$(printf '%s\n' "$want" "$have" | sort -V | head -n 1)" = "$want" ] || {
	echo "deps: Go $have is too old: install Go $want or newer from https://go.dev/dl/" >&2
	exit 1
}

debs=() rpms=()
for n in "${need[@]}"; do
	IFS=: read -r cmd deb rpm <<<"$n"
	case $cmd in
	/*) [ -e "$cmd" ] && continue ;;
	pc.*) pkg-config --exists "${cmd#pc.}" 2>/dev/null && continue ;;
	py.*) /usr/bin/python3 -c "import importlib.util as u; exit(not u.find_spec('${cmd#py.}'))" 2>/dev/null && continue ;;
	*) PATH=$PATH:/sbin:/usr/sbin command -v "$cmd" >/dev/null && continue ;;
	esac
	# shellcheck disable=SC2206 # a field may name two packages
	debs+=($deb) rpms+=($rpm)
done

if [ -n "$optional" ]; then
	echo "deps: without root, the tests that need namespaces, loop devices or other users are skipped"
	[ ${#debs[@]} = 0 ] || echo "deps: so are those that need these packages, which \`make deps\` installs: ${debs[*]}"
	exit 0
fi

if [ ${#debs[@]} -gt 0 ]; then
	if command -v apt-get >/dev/null; then
		sudo=
		if [ "$(id -u)" != 0 ]; then
			sudo=sudo
			command -v sudo >/dev/null || {
				echo "deps: as root: apt-get install ${debs[*]}" >&2
				exit 1
			}
		fi
		echo "deps: installing ${debs[*]}"
		export DEBIAN_FRONTEND=noninteractive
		$sudo apt-get -qq update </dev/null
		$sudo apt-get -qq -y $keep --no-install-recommends install "${debs[@]}" </dev/null >/dev/null
		# These packages start a server that nobody has asked for: the tests start their own.
		for pair in prometheus:prometheus openssh-server:ssh glusterfs-server:glusterd moosefs-master:moosefs-master moosefs-chunkserver:moosefs-chunkserver; do
			if [[ " ${debs[*]} " == *" ${pair%:*} "* ]]; then $sudo systemctl disable --now "${pair#*:}" >/dev/null 2>&1 || true; fi
		done
	else
		echo "deps: packages are missing: install them and run this again: dnf install ${rpms[*]}" >&2
		exit 1
	fi
fi

if [[ ! $for_what =~ ^(packages|cross|lint|pip)$ && ! -e /dev/fuse ]]; then
	modprobe fuse 2>/dev/null || true
	[ -e /dev/fuse ] || {
		echo "deps: /dev/fuse is missing: run 'modprobe fuse' as root; in a container start it with --device /dev/fuse --cap-add SYS_ADMIN" >&2
		exit 1
	}
fi
