"""Carries out one step of a program, and prints its result as JSON.

usage: step.py PROGRAM import|prepare|run|check DIRECTORY SCALE
"""

import importlib
import json
import os
import random
import sys
import time

import kit


def main(name: str, step: str, directory: str, scale: str) -> "dict[str, object]":
    kit.scale = float(scale)
    try:
        program = importlib.import_module("programs." + name)
    except ImportError as e:
        return {"missing": e.name or str(e)}
    os.makedirs(directory, exist_ok=True)
    os.chdir(directory)
    random.seed(name + step)
    do = getattr(program, step, lambda: None)
    began = time.perf_counter_ns()
    do()
    return {"ns": time.perf_counter_ns() - began, "sum": kit.checksum, "used": kit.used}


if __name__ == "__main__":
    print(json.dumps(main(*sys.argv[1:])))
