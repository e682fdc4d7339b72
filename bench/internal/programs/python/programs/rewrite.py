"""Python: 400 files of 300 KB over old ones"""

from pathlib import Path

from kit import KB, count, noise, read_files, scaled


def run() -> None:
    for i in range(scaled(400)):
        count(Path(f"out{i}").write_bytes(noise(300 * KB)))


prepare = run  # with another seed


def check() -> None:
    read_files("out*")
