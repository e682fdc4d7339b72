#!/bin/sh
# Python leaves this when root imports the module.
rm -rf /usr/share/rfs/python/rfs/__pycache__
