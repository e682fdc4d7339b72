# The package for S3 gateways: see `make packages`.
name: rfs-s3
version: ${PACKAGE_VERSION}
version_schema: none
arch: ${PACKAGE_ARCH}
section: admin
priority: optional
license: Apache-2.0
maintainer: rfs developers
description: |-
  erasure-coded scratch file system for HPC jobs: S3 gateway
  It serves the directories of a cluster as buckets, and their files as objects.
overrides:
  deb:
    depends: ["libc6 (>= ${PACKAGE_GLIBC})"]
    recommends: [rfs, libibverbs1, ibverbs-providers]
  rpm:
    depends: ["glibc >= ${PACKAGE_GLIBC}"]
    recommends: [rfs, libibverbs]
scripts:
  postinstall: packaging/rfs-s3.postinstall.sh
  preremove: packaging/rfs-s3.preremove.sh
  postremove: packaging/rfsd.postremove.sh
contents:
  - {dst: /etc/rfs, type: dir}
  - {src: bin/packages/tree/usr/sbin/rfs-s3, dst: /usr/sbin/rfs-s3}
  - {src: bin/packages/tree/usr/lib/systemd/system/rfs-s3.service, dst: /usr/lib/systemd/system/rfs-s3.service}
  - {src: "bin/packages/tree/usr/share/man/man8/rfs-s3*", dst: /usr/share/man/man8/}
  - {src: bin/packages/tree/usr/share/bash-completion/completions/rfs-s3, dst: /usr/share/bash-completion/completions/rfs-s3}
  - {src: LICENSE, dst: /usr/share/doc/rfs-s3/copyright}
