"""git: add and commit 150 files, clone, status"""

import os

from kit import call, count, need, read_files, result, scaled, source_tree, tree_bytes

need("git")
FILES = scaled(150)
# The caller's repository and settings must play no part.
for name in [name for name in os.environ if name.startswith("GIT_")]:
    del os.environ[name]
os.environ.update(GIT_CONFIG_GLOBAL=os.devnull, GIT_CONFIG_NOSYSTEM="1")


def git(*args: str) -> bytes:
    return call("git", "-c", "user.name=bench", "-c", "user.email=bench@example.org", "-c", "gc.auto=0", *args)


def prepare() -> None:
    source_tree("work", FILES)


def run() -> None:
    git("init", "-q", "work")
    git("-C", "work", "add", ".")
    git("-C", "work", "commit", "-qm", "first")
    git("clone", "-q", "--no-local", "work", "clone")
    result(git("-C", "clone", "status", "--porcelain"))
    count(2 * tree_bytes(FILES))


def check() -> None:
    git("-C", "work", "fsck")
    result(git("-C", "clone", "rev-parse", "HEAD^{tree}"))
    read_files("clone/d*/*")
