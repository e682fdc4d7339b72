#!/usr/bin/env python3
"""A data loader: shuffled batches of images from a few large files, with one call of rfs.read for each batch.

    python3 loader.py /scratch/images      # writes example shards first, if the directory has none

Shards also works as a dataset of PyTorch:

    DataLoader(Shards(paths), sampler=BatchSampler(RandomSampler(range(n)), 256, False), batch_size=None, num_workers=4)
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import time
from pathlib import Path

import numpy as np
from numpy.typing import ArrayLike, NDArray

import rfs

RECORD = np.dtype([("label", np.uint8), ("image", np.uint8, (3, 32, 32))])  # as in the binary files of CIFAR-10


class Shards:
    """The records of some files, numbered through."""

    def __init__(self, paths: list[Path]) -> None:
        self.paths = paths
        self.first = np.cumsum([0] + [p.stat().st_size // RECORD.itemsize for p in paths])  # the number of each file's first record
        self.pid = 0

    def __len__(self) -> int:
        return int(self.first[-1])

    def __getitem__(self, numbers: ArrayLike) -> tuple[NDArray[np.float32], NDArray[np.int64]]:
        """Returns the images and the labels of a batch."""
        picks = np.asarray(numbers)
        if self.pid != os.getpid():  # each worker opens the files once, and has memory of its own
            self.pid, self.fds = os.getpid(), np.array([os.open(p, os.O_RDONLY) for p in self.paths])
            self.records = np.zeros(0, RECORD)
        if len(self.records) < len(picks):
            self.records = rfs.zeros(self.fds[0], len(picks), RECORD)
        batch = self.records[: len(picks)]
        shard = np.searchsorted(self.first, picks, side="right") - 1
        rfs.read(self.fds[shard], batch, (picks - self.first[shard]) * RECORD.itemsize)
        return np.divide(batch["image"], 255, dtype=np.float32), batch["label"].astype(np.int64)  # copies: the next call overwrites batch


def write_examples(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    records = np.zeros(500, RECORD)
    records["label"] = np.arange(len(records)) % 10
    records["image"] = np.random.default_rng(1).integers(256, size=records["image"].shape)
    for i in range(4):
        records.tofile(directory / f"shard{i}.bin")


def start_worker(paths: list[Path]) -> None:
    global shards
    shards = Shards(paths)


def load(numbers: NDArray[np.int64]) -> tuple[NDArray[np.float32], NDArray[np.int64]]:
    return shards[numbers]


shards: Shards  # of a worker


def main() -> None:
    parser = argparse.ArgumentParser(description="Read the files *.bin of a directory once, in shuffled batches.")
    parser.add_argument("directory", type=Path)
    directory = parser.parse_args().directory
    if not any(directory.glob("*.bin")):
        write_examples(directory)
    paths = sorted(directory.glob("*.bin"))
    print("way:", rfs.why(paths[0]) or "the ring")

    order = np.random.default_rng().permutation(len(Shards(paths)))
    began, count, total = time.monotonic(), 0, 0
    with multiprocessing.Pool(2, start_worker, (paths,)) as workers:
        for images, labels in workers.imap(load, (order[i : i + 256] for i in range(0, len(order), 256))):
            count, total = count + len(images), total + int(labels.sum())  # a step of training belongs here
    print(f"{count} images with the mean label {total / count:.2f}, {count / (time.monotonic() - began):.0f} a second")


if __name__ == "__main__":
    main()
