"""Python: seek and read(1000), 500 times"""

import random
from pathlib import Path

from kit import MB, got, noise, scaled

SIZE = scaled(128) * MB


def prepare() -> None:
    Path("data").write_bytes(noise(SIZE))


def run() -> None:
    with open("data", "rb") as f:
        for _ in range(scaled(500)):
            f.seek(random.randrange(SIZE - 1000))
            got(f.read(1000))
