"""Batches of reads and writes on the file system rfs, bypassing FUSE and without the GIL.

    batch = rfs.zeros("/scratch", (256, 32, 32, 3), np.uint8)
    rfs.read(fds[shard], batch, offsets)    # batch[i] gets the bytes at offsets[i] of fds[shard[i]]

Descriptors come from os.open. On other file systems the same calls use pread and pwrite. Any thread or forked process may call them.
"""

from __future__ import annotations

import contextlib
import errno
import math
import operator
import os
from typing import TYPE_CHECKING, Any

import numpy as np

from ._library import IO, READ, WRITE, lib
from ._memory import Memory

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from numpy.typing import ArrayLike, DTypeLike, NDArray

__all__ = ["read", "why", "write", "zeros"]

# One system call moves less than 2 GiB. A read of this many bytes may so be short before the end of its file.
_LONG = 1 << 30


def read(
    fds: ArrayLike, buffers: NDArray[Any] | Sequence[Any], offsets: ArrayLike, lengths: ArrayLike | None = None, *, exact: bool = True
) -> NDArray[np.int64]:
    """Fills n buffers from files, in any order and up to 256 at a time, and returns the n counts of bytes.

    fds:      n descriptors, or one for all.
    buffers:  an array of the shape (n, ...), each of whose n rows is a buffer; this takes no Python work for each row.
              Or a list of n objects with the buffer protocol. Each buffer must be contiguous and writable.
    offsets:  n positions in the files, in bytes.
    lengths:  n counts of bytes, or one for all. The default is the size of each buffer.
    exact:    whether a file that ends too early is an error, with the errno ENODATA.

    Raises OSError with the file and offset of the first read that has failed, after all have ended.
    """
    return _move(READ, fds, buffers, offsets, lengths, exact)


def write(fds: ArrayLike, buffers: NDArray[Any] | Sequence[Any], offsets: ArrayLike, lengths: ArrayLike | None = None) -> None:
    """Writes n buffers to files, in any order. The arguments and errors are those of read."""
    _move(WRITE, fds, buffers, offsets, lengths, True)


def zeros(where: int | str | os.PathLike[str], shape: int | Sequence[int], dtype: DTypeLike = float) -> NDArray[Any]:
    """Is numpy.zeros in memory that a mount reads into and writes from directly. Any other memory costs a copy.

    where is the descriptor or path of a file or directory on that mount. If the mount has no rings, the memory is plain.
    The memory lives as long as the array or any view of it. It takes system calls to get, so use an array many times.
    os.fork copies it at once, and the child's copy is plain memory.
    """
    kind = np.dtype(dtype)
    sizes = [operator.index(n) for n in np.atleast_1d(shape)]
    size = math.prod(sizes) * kind.itemsize
    if kind.hasobject:
        raise TypeError(f"the dtype {kind} has Python objects: want one of plain bytes")
    if min(sizes, default=0) < 0 or size >= 1 << 63:
        raise ValueError(f"the shape {shape} is negative or too large")
    with _descriptor(where) as fd:
        return np.ndarray(sizes, kind, np.asarray(Memory(fd, max(size, 1))))


def why(where: int | str | os.PathLike[str]) -> str | None:
    """Returns why a file, or the mount of a directory, goes through the kernel; None if it takes the ring."""
    with _descriptor(where) as fd:
        text: bytes | None = lib.rfs_why(fd)
    return text.decode() if text else None


@contextlib.contextmanager
def _descriptor(where: int | str | os.PathLike[str]) -> Iterator[int]:
    if isinstance(where, (int, np.integer)):
        yield int(where)
        return
    fd = os.open(where, os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield fd
    finally:
        os.close(fd)


def _move(
    op: int, fds: ArrayLike, buffers: NDArray[Any] | Sequence[Any], offsets: ArrayLike, lengths: ArrayLike | None, exact: bool
) -> NDArray[np.int64]:
    ios, _views = _describe(op, buffers)  # the views keep the memory while the GIL is released
    n = len(ios)
    if np.ndim(offsets) != 1:
        raise ValueError(f"offsets has the shape {np.shape(offsets)}: want one for each of the {n} buffers")
    ios["fd"] = _numbers("fds", fds, n, 2**31 - 1)
    ios["offset"] = _numbers("offsets", offsets, n, 2**63 - 1)
    if lengths is not None:
        ios["len"] = _numbers("lengths", lengths, n, ios["len"])
    lib.rfs_batch(ios.ctypes.data, n)
    counts: NDArray[np.int64] = ios["result"].copy()
    short = np.flatnonzero(counts != ios["len"].astype(np.int64))
    for i in short if exact else short[(counts[short] < 0) | (counts[short] >= _LONG)]:
        counts[i] = _finish(ios[i : i + 1], exact)
    return counts


def _describe(op: int, buffers: NDArray[Any] | Sequence[Any]) -> tuple[NDArray[Any], list[NDArray[Any]]]:
    """Returns a struct rfs_io for each buffer, and arrays that have their memory."""
    if isinstance(buffers, (bytes, bytearray, memoryview)):
        raise TypeError("buffers is a single buffer: want a list of them, or an array with a row for each")
    ios = np.zeros(len(buffers), IO)
    ios["op"] = op
    if len(ios) == 0:
        return ios, []
    if isinstance(buffers, np.ndarray):
        first = _view(op, buffers[:1], 0)
        ios["buf"], ios["len"] = first.ctypes.data + np.arange(len(ios)) * buffers.strides[0], first.nbytes
        return ios, [first]
    views = [_view(op, b, i) for i, b in enumerate(buffers)]
    ios["buf"], ios["len"] = [v.ctypes.data for v in views], [v.nbytes for v in views]
    return ios, views


def _view(op: int, buffer: Any, i: int) -> NDArray[Any]:
    view = buffer if isinstance(buffer, np.ndarray) else np.asarray(memoryview(buffer))
    if view.dtype.hasobject:
        raise TypeError(f"buffer {i} has Python objects: want plain bytes")
    if not view.flags.c_contiguous:
        raise ValueError(f"buffer {i} is not contiguous")
    if op == READ and not view.flags.writeable:
        raise ValueError(f"buffer {i} is read-only")
    return view


def _numbers(name: str, values: ArrayLike, n: int, most: int | NDArray[Any]) -> NDArray[Any]:
    """Returns n integers from 0 to most. values has so many, or is a single one."""
    given = np.asarray(values)
    if given.size > 0 and given.dtype.kind not in "iu":
        raise TypeError(f"{name} has the dtype {given.dtype}: want integers")
    if given.shape not in ((), (n,)):
        raise ValueError(f"{name} has the shape {given.shape}: want one for each of the {n} buffers")
    numbers = given.astype(np.uint64)  # negative ones become too large
    bad = numbers > np.asarray(most, np.uint64)
    if bad.any():
        i = int(bad.argmax())
        raise ValueError(f"{name}[{i}] is {np.broadcast_to(given, n)[i]}: want 0 to {np.broadcast_to(most, n)[i]}")
    return numbers


def _finish(one: NDArray[Any], exact: bool) -> int:
    """Goes on with a read or write that has not moved all of its bytes, and returns their count or raises its error."""
    fd, op, address, length, offset, result = one[0].item()
    done = 0
    while result > 0:
        done += result
        if done == length or (op == READ and result < _LONG):
            break
        one[0] = (fd, op, address + done, length - done, offset + done, 0)
        lib.rfs_batch(one.ctypes.data, 1)
        result = int(one["result"][0])
    if result >= 0 and (done == length or not exact):
        return done
    code, text = (-result, os.strerror(-result)) if result < 0 else (errno.ENODATA, f"the file ends after {done} of them")
    try:
        name = os.readlink(f"/proc/self/fd/{fd}")
    except OSError:
        name = f"descriptor {fd}"
    raise OSError(code, f"{'read' if op == READ else 'write'} {length} bytes at offset {offset}: {text}", name)
