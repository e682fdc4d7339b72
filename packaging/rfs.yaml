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
  The C library librfs, the preload library of `rfs run`, and the Python module rfs.
overrides:
  deb:
    depends: ["libc6 (>= ${PACKAGE_GLIBC})", fuse3]
    recommends: [libibverbs1, ibverbs-providers]
    suggests: [python3-numpy]
    scripts:
      preremove: packaging/rfs.preremove.sh
      postremove: packaging/rfs.postremove.sh
  rpm:
    depends: ["glibc >= ${PACKAGE_GLIBC}", fuse3]
    recommends: [libibverbs]
    provides: ["librfs.so.1()(64bit)", "librfs.so.1(RFS_1)(64bit)"]
    scripts:
      postinstall: packaging/rfs.postinstall.sh
      preremove: packaging/rfs.preremove.sh
      postremove: packaging/rfs.postremove.sh
deb:
  triggers:
    activate_noawait: [ldconfig]
contents:
  - {dst: /etc/rfs, type: dir}
  - {src: bin/packages/tree/usr/bin, dst: /usr/bin, type: tree}
  - {src: /usr/bin/rfs, dst: /usr/sbin/mount.rfs, type: symlink}
  - {src: "bin/packages/tree/usr/share/man/man1/*", dst: /usr/share/man/man1/}
  - {src: "bin/packages/tree/usr/share/man/man3/*", dst: /usr/share/man/man3/}
  - {src: "bin/packages/tree/usr/share/man/man7/*", dst: /usr/share/man/man7/}
  - {src: bin/packages/tree/usr/include/rfs.h, dst: /usr/include/rfs.h}
  - {packager: deb, src: bin/packages/tree/usr/lib/librfs.so.1, dst: /usr/lib/librfs.so.1}
  - {packager: deb, src: bin/packages/tree/usr/lib/librfs-preload.so, dst: /usr/lib/librfs-preload.so}
  - {packager: deb, src: librfs.so.1, dst: /usr/lib/librfs.so, type: symlink}
  - {packager: deb, src: bin/packages/deb.pc, dst: /usr/lib/pkgconfig/rfs.pc}
  - {packager: rpm, src: bin/packages/tree/usr/lib/librfs.so.1, dst: /usr/lib64/librfs.so.1, file_info: {mode: 0755}}
  - {packager: rpm, src: bin/packages/tree/usr/lib/librfs-preload.so, dst: /usr/lib64/librfs-preload.so, file_info: {mode: 0755}}
  - {packager: rpm, src: librfs.so.1, dst: /usr/lib64/librfs.so, type: symlink}
  - {packager: rpm, src: bin/packages/rpm.pc, dst: /usr/lib64/pkgconfig/rfs.pc}
  # Only Debian has one directory for all versions of Python. Elsewhere pip installs the module from /usr/share/rfs/python.
  - {packager: deb, src: /usr/share/rfs/python/rfs, dst: /usr/lib/python3/dist-packages/rfs, type: symlink}
  - {src: bin/packages/tree/usr/share/bash-completion/completions/rfs, dst: /usr/share/bash-completion/completions/rfs}
  - {src: bin/packages/tree/usr/share/bash-completion/completions/rfs-bench, dst: /usr/share/bash-completion/completions/rfs-bench}
  - {src: bin/packages/tree/usr/share/rfs, dst: /usr/share/rfs, type: tree}
  - {src: bin/packages/tree/usr/share/doc/rfs, dst: /usr/share/doc/rfs, type: tree}
  - {src: examples/six-nodes/client.toml, dst: /usr/share/doc/rfs/examples/client.toml}
  - {src: examples/systemd/scratch.mount, dst: /usr/share/doc/rfs/examples/scratch.mount}
  - {src: LICENSE, dst: /usr/share/doc/rfs/copyright}
