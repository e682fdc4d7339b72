"""Parquet data sets of pyarrow through the gateway and through a mount of the same files. test.sh runs it: with_pyarrow.py MOUNT."""

import os
import sys
import unittest

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow import fs

ROWS = 30_000


class PyArrow(unittest.TestCase):
    def test_each_reads_what_the_other_wrote(self) -> None:
        s3 = fs.S3FileSystem(
            endpoint_override=os.environ["AWS_ENDPOINT_URL"],
            region=os.environ["AWS_REGION"],
            access_key=os.environ["AWS_ACCESS_KEY_ID"],
            secret_key=os.environ["AWS_SECRET_ACCESS_KEY"],
            allow_bucket_creation=True,
            allow_bucket_deletion=True,
        )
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
