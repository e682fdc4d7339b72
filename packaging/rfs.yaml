# The package for compute nodes and admins' machines: see `make packages`.
name: rfs
version: ${PACKAGE_VERSION}
version_schema: none
arch: ${PACKAGE_ARCH}
section: admin
priority: optional
license: Apache-2.0
maintainer: rfs developers
description: |-
  erasure-coded scratch file system for HPC jobs: client
  The mount, the commands that look at a cluster and copy files, and rfs-bench.
overrides:
  deb:
    depends: ["libc6 (>= ${PACKAGE_GLIBC})", fuse3]
    recommends: [libibverbs1, ibverbs-providers]
  rpm:
    depends: ["glibc >= ${PACKAGE_GLIBC}", fuse3]
    recommends: [libibverbs]
scripts:
  postremove: packaging/rfs.postremove.sh
contents:
  - {dst: /etc/rfs, type: dir}
  - {src: bin/packages/tree/usr/bin, dst: /usr/bin, type: tree}
  - {src: /usr/bin/rfs, dst: /usr/sbin/mount.rfs, type: symlink}
  - {src: "bin/packages/tree/usr/share/man/man1/*", dst: /usr/share/man/man1/}
  - {src: bin/packages/tree/usr/share/bash-completion/completions/rfs, dst: /usr/share/bash-completion/completions/rfs}
  - {src: bin/packages/tree/usr/share/bash-completion/completions/rfs-bench, dst: /usr/share/bash-completion/completions/rfs-bench}
  - {src: bin/packages/tree/usr/share/rfs, dst: /usr/share/rfs, type: tree}
  - {src: bin/packages/tree/usr/share/doc/rfs, dst: /usr/share/doc/rfs, type: tree}
  - {src: examples/six-nodes/client.toml, dst: /usr/share/doc/rfs/examples/client.toml}
  - {src: examples/systemd/scratch.mount, dst: /usr/share/doc/rfs/examples/scratch.mount}
  - {src: LICENSE, dst: /usr/share/doc/rfs/copyright}
