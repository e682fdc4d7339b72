#!/bin/sh
# Succeeds on Debian 12 for amd64. The repositories of other systems lack the kernels of the rig's guests.
grep -qs '^12\.' /etc/debian_version && [ "$(uname -m)" = x86_64 ]
