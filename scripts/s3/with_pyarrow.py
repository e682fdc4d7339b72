"""Parquet data sets of pyarrow through the gateway and through a mount of the same files. test.sh runs it: with_pyarrow.py MOUNT."""

import json
import os
import subprocess
import sys
import unittest
from pathlib import Path

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow import fs

ROWS = 30_000


def connect(access_key: str, secret_key: str) -> fs.S3FileSystem:
    return fs.S3FileSystem(
        endpoint_override=os.environ["AWS_ENDPOINT_URL"],
        region=os.environ["AWS_REGION"],
        access_key=access_key,
        secret_key=secret_key,
        allow_bucket_creation=True,
        allow_bucket_deletion=True,
    )


class PyArrow(unittest.TestCase):
    def test_below_a_directory_of_another_user(self) -> None:
        key = json.loads(subprocess.check_output(["rfs-s3", "key", "create", "--json", "--user", "61234", "--group", "61234"]))
        s3, own = connect(key["access_key"], key["secret_key"]), Path(sys.argv[1], "site/users/me")
        own.mkdir(parents=True)
        own.chmod(0o777)
        for mode in (0o755, 0o711):
            own.parent.chmod(mode)
            table = pa.table({"mode": [mode, mode], "run": ["a", "b"]})
            ds.write_dataset(
                table, "site/users/me/out", filesystem=s3, format="parquet", partitioning=["run"], existing_data_behavior="delete_matching"
            )
            self.assertEqual(ds.dataset(own / "out", partitioning=["run"]).to_table(), table)
        s3.delete_dir("site/users/me/out")
        self.assertEqual(os.listdir(own), [])

    def test_each_reads_what_the_other_wrote(self) -> None:
        s3 = connect(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
        mount = fs.SubTreeFileSystem(os.path.abspath(sys.argv[1]), fs.LocalFileSystem())
        # The file of the site "a b" has 22 MB, and is uploaded in parts.
        sites = ["c" if i % 4 == 0 else "a b" for i in range(ROWS)]
        table = pa.table({"id": range(ROWS), "sample": [os.urandom(1000) for _ in range(ROWS)], "site": sites})

        s3.create_dir("arrow")
        for path, writer in (("arrow/put", s3), ("arrow/written", mount)):
            ds.write_dataset(table, path, filesystem=writer, format="parquet", partitioning=["site"], partitioning_flavor="hive")
            for reader in (s3, mount):
                data = ds.dataset(path, filesystem=reader, partitioning="hive")
                self.assertTrue(data.to_table().sort_by("id").equals(table), f"{path} differs in {reader.type_name}")
                self.assertEqual(data.to_table(columns=["id"], filter=ds.field("id") == 77).to_pylist(), [{"id": 77}])

        s3.delete_dir("arrow/put")
        self.assertEqual([f.base_name for f in mount.get_file_info(fs.FileSelector("arrow"))], ["written"])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
