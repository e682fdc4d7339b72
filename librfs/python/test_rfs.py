"""Tests in the directory $MOUNTED, which is on a mount. `go test ./librfs/test -run C/python` runs them."""

from __future__ import annotations

import array
import errno
import os
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

import rfs

DATA = np.random.default_rng(1).integers(256, size=(3, 100, 1000), dtype=np.uint8)  # file, record, byte


def read_by_kernel() -> int:
    return int(Path("/proc/self/io").read_text().split()[1])


def regions() -> int:
    return Path("/proc/self/maps").read_text().count("rfs-region")


class Tests(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(tempfile.mkdtemp(dir=os.environ["MOUNTED"]))
        for i, records in enumerate(DATA):
            records.tofile(self.dir / str(i))
        self.fds = np.array([self.open(self.dir / str(i)) for i in range(len(DATA))])

    def open(self, path: Path, flags: int = os.O_RDONLY) -> int:
        fd = os.open(path, flags)
        self.addCleanup(os.close, fd)
        return fd

    def gather(self, out: np.typing.NDArray[np.uint8], seed: int) -> bool:
        rng = np.random.default_rng(seed)
        file, record = rng.integers(3, size=len(out)), rng.integers(100, size=len(out))
        counts = rfs.read(self.fds[file], out, record * 1000)
        return bool((counts == 1000).all() and (out == DATA[file, record]).all())

    def test_rows_take_the_ring(self) -> None:
        self.assertIsNone(rfs.why(self.fds[0]))
        shared = rfs.zeros(self.dir, (600, 1024), np.uint8)
        for out in shared[:, :1000], shared[::-2, 24:], np.empty((300, 1000), np.uint8):
            before = read_by_kernel()
            self.assertTrue(self.gather(out, 1))
            self.assertLess(read_by_kernel() - before, out.nbytes / 10)

    def test_lists_and_lengths(self) -> None:
        fd = self.open(self.dir / "new", os.O_RDWR | os.O_CREAT)
        rfs.write(fd, [b"efgh..", array.array("B", b"abcd"), b""], [4, 0, 9], [4, 4, 0])
        self.assertEqual((self.dir / "new").read_bytes(), b"abcdefgh")
        buffers = [bytearray(3), memoryview(bytearray(b"....."))[1:]]
        self.assertEqual(rfs.read(fd, buffers, [1, 6], exact=False).tolist(), [3, 2])
        self.assertEqual([bytes(b) for b in buffers], [b"bcd", b"gh.."])
        self.assertEqual(len(rfs.read([], [], [])), 0)

    def test_other_file_system(self) -> None:
        with tempfile.TemporaryFile() as f:
            self.assertIn("not on a mount", rfs.why(f.fileno()) or "")
            out = rfs.zeros(f.fileno(), (100, 1000), np.uint8)
            rfs.write(f.fileno(), DATA[0], np.arange(100) * 1000)
            rfs.read(f.fileno(), out, np.arange(100)[::-1] * 1000)
            self.assertTrue((out == DATA[0, ::-1]).all())

    def test_errors_name_file_and_offset(self) -> None:
        out = np.empty((2, 10), np.uint8)
        with self.assertRaisesRegex(OSError, "read 10 bytes at offset 99996: the file ends after 4 of them") as e:
            rfs.read(self.fds[:2], out, [0, 99996])
        self.assertEqual((e.exception.errno, e.exception.filename), (errno.ENODATA, str(self.dir / "1")))
        with self.assertRaisesRegex(OSError, "write 10 bytes at offset 7: Bad file descriptor: '.*/0'"):
            rfs.write(self.fds[0], out, [7, 8])
        with self.assertRaisesRegex(OSError, "descriptor 9999"):
            rfs.read(9999, out, [0, 0], exact=False)
        with self.assertRaises(IsADirectoryError):
            rfs.read(self.open(self.dir), out, [0, 0])

    def test_bad_arguments(self) -> None:
        fd, out = self.fds[0], np.empty((2, 10), np.uint8)
        for says, call in {
            "single buffer": lambda: rfs.read(fd, bytearray(1), [0]),
            "buffer 1 is read-only": lambda: rfs.read(fd, [bytearray(1), b"a"], [0, 0]),
            "not contiguous": lambda: rfs.read(fd, out[:, ::2], [0, 0]),
            "Python objects": lambda: rfs.read(fd, np.empty(2, object), [0, 0]),
            "each of the 2 buffers": lambda: rfs.read(fd, out, [0]),
            r"offsets has the shape \(\)": lambda: rfs.read(fd, out, 0),
            "want integers": lambda: rfs.read(fd, out, [0.5, 1]),
            r"offsets\[1\] is -1": lambda: rfs.read(fd, out, [0, -1]),
            r"fds\[0\] is 4294967296": lambda: rfs.read(1 << 32, out, [0, 0]),
            r"lengths\[0\] is 11: want 0 to 10": lambda: rfs.read(fd, out, [0, 0], 11),
            "too large": lambda: rfs.zeros(fd, (1 << 32, 1 << 32)),
            "plain bytes": lambda: rfs.zeros(fd, 1, object),
        }.items():
            self.assertRaisesRegex((TypeError, ValueError), says, call)

    def test_memory_lives_as_long_as_its_views(self) -> None:
        rfs.why(self.fds[0])  # the thread's ring has a region, too
        before = regions()
        view = rfs.zeros(self.dir, (10, 1000), np.uint8)[5:]
        self.assertEqual(regions(), before + 1)
        self.assertTrue(self.gather(view, 1))
        del view
        self.assertEqual(regions(), before)

    def test_threads(self) -> None:
        with ThreadPoolExecutor(8) as pool:
            self.assertTrue(all(pool.map(lambda seed: self.gather(rfs.zeros(self.dir, (50, 1000), np.uint8), seed), range(32))))

    def test_child_has_its_own_arrays(self) -> None:
        kept, freed = rfs.zeros(self.dir, (100, 1000), np.uint8), rfs.zeros(self.dir, 5000, np.uint8)
        self.assertTrue(self.gather(kept, 1))
        freed[:], want = 7, kept.copy()
        wait, go = os.pipe()
        if (child := os.fork()) == 0:
            ok = False
            try:
                os.read(wait, 1)
                before = read_by_kernel()
                ok = bool((freed == 7).all()) and self.gather(kept, 2) and self.gather(rfs.zeros(self.dir, kept.shape, np.uint8), 3)
                ok = ok and read_by_kernel() - before < kept.nbytes / 2
                del freed
            finally:
                os._exit(not ok)
        del freed
        os.write(go, b"!")
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.assertTrue((kept == want).all() and self.gather(kept, 4))
