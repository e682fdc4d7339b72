# The clients of test.sh that Debian lacks. `make test-s3` installs them with micromamba.
channels:
  - conda-forge
dependencies:
  - python=3.12
  - dask-core
  - pandas
  - pyarrow
  - s3fs
  - s5cmd
  - zarr>=3
