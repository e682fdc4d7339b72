"""The binding of librfs. ctypes releases the GIL for each call."""

from __future__ import annotations

import contextlib
import ctypes
import glob
import os
import shutil

import numpy as np

READ, WRITE = 1, 2

# struct rfs_io
IO = np.dtype([("fd", np.intc), ("op", np.intc), ("buf", np.uintp), ("len", np.uintp), ("offset", np.int64), ("result", np.int64)])


def _load() -> ctypes.CDLL:
    """Loads the library from where the dynamic linker finds it, or else from the installation of the command rfs."""
    name = "librfs.so.1"
    paths = [name]
    if command := shutil.which("rfs"):
        beside = glob.escape(os.path.dirname(os.path.realpath(command)))
        paths += [path for place in (".", "../lib64", "../lib", "../lib/*-linux-*") for path in glob.glob(f"{beside}/{place}/{name}")]
    for path in paths:
        with contextlib.suppress(OSError):
            return ctypes.CDLL(path, use_errno=True)
    raise ImportError(f"{name} cannot be loaded: install the package rfs, or put the library's directory in LD_LIBRARY_PATH")


lib = _load()
lib.rfs_batch.argtypes, lib.rfs_batch.restype = [ctypes.c_void_p, ctypes.c_size_t], ctypes.c_size_t
lib.rfs_alloc.argtypes, lib.rfs_alloc.restype = [ctypes.c_int, ctypes.c_size_t], ctypes.c_void_p
lib.rfs_free.argtypes, lib.rfs_free.restype = [ctypes.c_void_p], None
lib.rfs_why.argtypes, lib.rfs_why.restype = [ctypes.c_int], ctypes.c_char_p

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
libc.mmap.restype = ctypes.c_void_p
