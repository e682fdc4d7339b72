"""The MPI job of test.sh, which runs while rfs is upgraded and a mount's process is killed.

usage: test_job.py run EVENTS            a rank; EVENTS is a local directory that it shares with test.sh
       test_job.py check RESULTS STEPS   computes all steps again without MPI, and compares a copy of the job's space

In each step the ranks write one checkpoint with MPI-IO, and each adds a row to one database and a line to its own log.
They go on until test.sh creates an event:

    pause    they sync, keep their files open, and answer with "paused" once VICTIM has locked the database
    killed   they check that lock, and go on with the same descriptors
    stop     they exit
"""

import hashlib
import itertools
import os
import sqlite3
import sys
import time
from pathlib import Path

RANKS = 3
VICTIM = 1  # the rank whose mount is killed
PART = 400_001  # bytes of a rank in a checkpoint: neighbours share pages and stripes
KEEP_EVERY = 5


def part(state, rank):
    return hashlib.shake_128(f"{state} {rank}".encode()).digest(PART)


def digest(data):
    return hashlib.sha256(data).hexdigest()


def run(events):
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    rank = world.rank
    assert world.size == RANKS
    os.chdir(os.environ["RFS_JOB_DIR"])
    db = sqlite3.connect("steps.db", timeout=300, isolation_level=None)
    db.execute("CREATE TABLE IF NOT EXISTS steps (step, rank, state)")
    log = open(f"log.{rank}", "ab", buffering=0)

    def happened(event):
        return world.bcast((events / event).exists())

    state = ""
    for step in itertools.count():
        name = f"checkpoint.{step}"
        checkpoint = MPI.File.Open(world, name, MPI.MODE_CREATE | MPI.MODE_RDWR)
        checkpoint.Write_at(rank * PART, part(state, rank))
        checkpoint.Sync()
        if happened("pause") and not happened("paused"):
            outlive_kill(world, events, db, log)
        world.Barrier()
        checkpoint.Sync()
        # The next state comes from the file, so a wrong byte spoils all later results.
        data = bytearray(RANKS * PART)
        checkpoint.Read_at(0, data)
        checkpoint.Close()
        state = digest(data)
        db.execute("INSERT INTO steps VALUES (?, ?, ?)", (step, rank, state))
        db.commit()
        log.write(f"{state}\n".encode())
        assert world.allgather(state) == [state] * RANKS, f"the ranks read different bytes in {name}"
        if rank == 0:
            if step % KEEP_EVERY:
                os.remove(name)
            with open(events / "steps", "a") as steps:
                print(step, file=steps)
        if happened("stop"):
            break
    log.close()
    db.close()


def outlive_kill(world, events, db, log):
    """Waits for the kill. VICTIM returns in a transaction."""
    os.fsync(log.fileno())
    directory = os.open(".", os.O_RDONLY)
    os.fsync(directory)
    if world.rank == VICTIM:
        db.execute("BEGIN EXCLUSIVE")
    world.Barrier()
    if world.rank == 0:
        (events / "paused").touch()
    while not (events / "killed").exists():
        time.sleep(0.05)
    assert "steps.db" in os.listdir(directory)  # VICTIM waits for the successor here
    os.close(directory)
    world.Barrier()
    assert world.rank == VICTIM or is_locked(), "the lock has ended with the mount's process"


def is_locked():
    db = sqlite3.connect("steps.db", timeout=0)
    try:
        db.execute("SELECT count(*) FROM steps")
    except sqlite3.OperationalError as e:
        if "database is locked" not in str(e):
            raise
        return True
    finally:
        db.close()
    return False


def check(results, steps):
    state, states = "", []
    for step in range(steps):
        state = digest(b"".join(part(state, rank) for rank in range(RANKS)))
        states.append(state)
    found = {f.name: digest(f.read_bytes()) for f in results.glob("checkpoint.*")}
    assert found == {f"checkpoint.{step}": states[step] for step in range(0, steps, KEEP_EVERY)}
    for rank in range(RANKS):
        assert (results / f"log.{rank}").read_text().splitlines() == states
    db = sqlite3.connect(results / "steps.db")
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    rows = db.execute("SELECT * FROM steps ORDER BY step, rank").fetchall()
    assert rows == [(step, rank, states[step]) for step in range(steps) for rank in range(RANKS)]


if __name__ == "__main__":
    if sys.argv[1] == "run":
        run(Path(sys.argv[2]))
    else:
        check(Path(sys.argv[2]), int(sys.argv[3]))
