"""start a program with 50 libraries, 20 times"""

import os
from pathlib import Path

from kit import call, count, local, need, result, scaled

need("cc")
LIBRARIES, PAGES = range(scaled(50)), 100
PATH = [f"lib{i}" for i in range(5)]
# A library reads every fourth of its pages when it is loaded.
LIBRARY = f"""
#include <stdio.h>
static const char table[{PAGES}][4096] = {{ {",".join(f"{{{i}}}" for i in range(PAGES))} }};
__attribute__((constructor)) static void load(void) {{
    for (int i = 0; i < {PAGES}; i += 4) putchar(table[i][0]);
}}
"""


def prepare() -> None:
    call("cc", "-shared", "-fPIC", "-o", local("lib.so"), "-x", "c", "-", stdin=LIBRARY.encode())
    for directory in PATH:
        os.mkdir(directory)
    for i in LIBRARIES:
        Path(PATH[i % len(PATH)], f"libpart{i}.so").write_bytes(Path(local("lib.so")).read_bytes())
    flags = [flag for directory in PATH for flag in ("-L" + directory, "-Wl,-rpath,$ORIGIN/" + directory)]
    flags += ["-Wl,--no-as-needed", *(f"-lpart{i}" for i in LIBRARIES)]
    call("cc", "-o", "main", "-x", "c", "-", *flags, stdin=b"int main(void) { return 0; }")


def run() -> None:
    for _ in range(scaled(20)):
        result(call("./main"))
    count(len(LIBRARIES) * PAGES // 4 * 4096)
