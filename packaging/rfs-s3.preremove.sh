#!/bin/sh
set -e
case $1 in
remove | 0) [ ! -d /run/systemd/system ] || systemctl --no-reload disable --now rfs-s3 ;; # not in an upgrade
esac
