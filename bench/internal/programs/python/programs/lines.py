"""Python: a table of 32 MB, line by line"""

from pathlib import Path

from kit import MB, got, noise, scaled


def prepare() -> None:
    Path("table").write_text(noise(scaled(16 * MB)).hex("\n", 250))


def run() -> None:
    with open("table", "rb") as f:
        for line in f:
            got(line)
