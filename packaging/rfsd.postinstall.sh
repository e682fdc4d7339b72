#!/bin/sh
# An upgrade does not restart the daemon: servers restart one after the other (docs/admin/upgrading.md).
set -e
[ ! -d /run/systemd/system ] || systemctl daemon-reload
case "$1:$2" in
configure: | 1:*) echo "rfsd: edit /etc/rfs/rfsd.toml, then: rfsd config check /etc/rfs/rfsd.toml && systemctl enable --now rfsd" ;;
*) echo "rfsd: the new release runs after: systemctl restart rfsd (one server after the other)" ;;
esac
