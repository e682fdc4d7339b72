#!/bin/sh
# An upgrade does not restart the gateway: gateways restart one after the other.
set -e
[ ! -d /run/systemd/system ] || systemctl daemon-reload
case "$1:$2" in
configure: | 1:*) echo "rfs-s3: write /etc/rfs/client.toml, and OPTIONS=FLAGS (rfs-s3 serve --help) into /etc/rfs/rfs-s3.env, then: systemctl enable --now rfs-s3" ;;
*) echo "rfs-s3: the new release runs after: systemctl restart rfs-s3" ;;
esac
