#!/bin/sh
# For rpm. The .deb has a trigger instead.
/sbin/ldconfig
