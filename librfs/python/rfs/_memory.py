"""Memory that is shared with a mount. Like any other, it lives as long as its arrays, and a child of fork() has its own."""

from __future__ import annotations

import ctypes
import mmap
import os
import threading
import weakref

import numpy as np

from ._library import lib, libc

_MAP_FIXED = 0x10


class Memory:
    """A buffer of rfs_alloc. NumPy keeps it as the base of each array on it."""

    def __init__(self, fd: int, size: int) -> None:
        self.size = size
        self.address: int = lib.rfs_alloc(fd, size)
        if not self.address:
            raise MemoryError(f"cannot allocate {size} bytes")
        self.__array_interface__ = {"version": 3, "shape": (size,), "typestr": "|u1", "data": (self.address, False)}
        weakref.finalize(self, lib.rfs_free, self.address).atexit = False  # threads may use it until the process ends
        with _lock:
            _shared.add(self)


_lock = threading.RLock()  # of the two below; held during a fork
_shared: weakref.WeakSet[Memory] = weakref.WeakSet()
_copies: dict[Memory, np.typing.NDArray[np.uint8]] = {}


def _before_fork() -> None:
    _lock.acquire()
    for m in list(_shared):  # the child cannot copy them itself: the parent goes on, and may change or free them
        _copies[m] = np.array(m)


def _after_fork() -> None:
    _copies.clear()
    _lock.release()


def _in_child() -> None:
    for m in list(_shared):
        flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_FIXED
        if m not in _copies or libc.mmap(m.address, m.size, mmap.PROT_READ | mmap.PROT_WRITE, flags, -1, 0) != m.address:
            os.write(2, b"rfs: the child of a fork has no memory for its copies of the arrays of rfs.zeros\n")
            os._exit(1)  # an exception would be ignored, and the child would overwrite the arrays of its parent
        ctypes.memmove(m.address, _copies[m].ctypes.data, m.size)
    _shared.clear()
    _after_fork()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
