"""dask and Zarr by s3fs, on files that a job writes and reads on a mount. test.sh runs it: with_s3fs.py MOUNT."""

import os
import sys
import unittest
from pathlib import Path

import dask.dataframe as dd
import numpy as np
import pandas as pd
import s3fs
import zarr

OPTIONS = {
    "endpoint_url": os.environ["AWS_ENDPOINT_URL"],
    "key": os.environ["AWS_ACCESS_KEY_ID"],
    "secret": os.environ["AWS_SECRET_ACCESS_KEY"],
    "use_listings_cache": False,
}


class S3FS(unittest.TestCase):
    def setUp(self) -> None:
        self.s3 = s3fs.S3FileSystem(**OPTIONS)
        bucket = self._testMethodName.replace("_", "-")
        self.url, self.dir = f"s3://{bucket}", Path(sys.argv[1], bucket)
        self.s3.mkdir(bucket)

    def test_dask(self) -> None:
        table = pd.DataFrame({"id": range(1000), "energy": np.arange(1000) / 8})
        dd.from_pandas(table, npartitions=4).to_parquet(self.dir / "table")
        pd.testing.assert_frame_equal(dd.read_parquet(f"{self.url}/table", storage_options=OPTIONS).compute(), table)
        dd.from_pandas(table[:10], npartitions=2).to_parquet(f"{self.url}/table", overwrite=True, storage_options=OPTIONS)
        pd.testing.assert_frame_equal(dd.read_parquet(self.dir / "table").compute(), table[:10])

    def test_zarr_replaces_an_array(self) -> None:
        cube = np.arange(1.0, 65.0).reshape(4, 4, 4)
        zarr.open(self.dir / "z", mode="w", shape=cube.shape, chunks=(2, 2, 2))[:] = cube
        np.testing.assert_array_equal(zarr.open(f"{self.url}/z", mode="r", storage_options=OPTIONS)[:], cube)
        for data in (cube[1, 1], cube[2], cube):  # chunks take the names of directories, and then the reverse
            zarr.open(f"{self.url}/z", mode="w", shape=data.shape, chunks=(2,) * data.ndim, storage_options=OPTIONS)[:] = data
            np.testing.assert_array_equal(zarr.open(self.dir / "z", mode="r")[:], data)

    def test_files_of_a_job(self) -> None:
        (self.dir / "a b+c").write_text("first")
        first = self.s3.checksum(f"{self.url}/a b+c")
        (self.dir / "a b+c").write_text("other")
        self.assertNotEqual(self.s3.checksum(f"{self.url}/a b+c"), first)
        self.s3.mv(f"{self.url}/a b+c", f"{self.url}/d/moved")
        self.assertEqual((self.dir / "d/moved").read_text(), "other")
        self.s3.rm(f"{self.url}/d", recursive=True)
        self.assertEqual(os.listdir(self.dir), [])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
