# The package for servers: see `make packages`.
name: rfsd
version: ${PACKAGE_VERSION}
version_schema: none
arch: ${PACKAGE_ARCH}
section: admin
priority: optional
license: Apache-2.0
maintainer: rfs developers
description: |-
  erasure-coded scratch file system for HPC jobs: daemon
  The metadata replicas and storage targets of a cluster.
overrides:
  deb:
    depends: ["libc6 (>= ${PACKAGE_GLIBC})"]
    recommends: [rfs, libibverbs1, ibverbs-providers]
  rpm:
    depends: ["glibc >= ${PACKAGE_GLIBC}"]
    recommends: [rfs, libibverbs]
scripts:
  postinstall: packaging/rfsd.postinstall.sh
  preremove: packaging/rfsd.preremove.sh
  postremove: packaging/rfsd.postremove.sh
contents:
  - {src: bin/packages/tree/usr/sbin/rfsd, dst: /usr/sbin/rfsd}
  - {src: bin/packages/tree/usr/lib/systemd/system/rfsd.service, dst: /usr/lib/systemd/system/rfsd.service}
  - {src: "bin/packages/tree/usr/share/man/man8/rfsd*", dst: /usr/share/man/man8/}
  - {src: bin/packages/tree/usr/share/bash-completion/completions/rfsd, dst: /usr/share/bash-completion/completions/rfsd}
  - {src: bin/packages/rfsd.toml, dst: /etc/rfs/rfsd.toml, type: config|noreplace, file_info: {mode: 0644}}
  - {src: "examples/six-nodes/*", dst: /usr/share/doc/rfsd/examples/}
  - {src: "examples/prometheus/*", dst: /usr/share/doc/rfsd/examples/}
  - {src: LICENSE, dst: /usr/share/doc/rfsd/copyright}
