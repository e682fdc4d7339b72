#!/bin/sh
# The logs of mounts go when the package is purged (Debian's "purge") or removed (0, from rpm).
case "$1" in purge | 0) rm -rf /var/log/rfs ;; esac
case "$1" in [0-9]*) /sbin/ldconfig ;; esac # rpm; the .deb has a trigger
