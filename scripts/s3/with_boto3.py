"""boto3 against the gateway, compared through a mount of the same files. test.sh runs it: with_boto3.py MOUNT."""

from __future__ import annotations

import hashlib
import io
import os
import sys
import unittest
import urllib.request
from pathlib import Path
from typing import Any, Callable

import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import ClientError

MIB = 1 << 20
PARTS = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)


class Boto3(unittest.TestCase):
    def setUp(self) -> None:
        self.s3 = boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
        self.bucket = self._testMethodName.replace("_", "-")
        self.dir = Path(sys.argv[1], self.bucket)
        self.s3.create_bucket(Bucket=self.bucket)

    def at(self, key: str) -> dict[str, str]:
        return {"Bucket": self.bucket, "Key": key}

    def holds(self, key: str, data: bytes) -> None:
        self.assertTrue((self.dir / key).read_bytes() == data, f"{key} differs on the mount")
        back = io.BytesIO()
        self.s3.download_fileobj(self.bucket, key, back, Config=PARTS)
        self.assertTrue(back.getvalue() == data, f"{key} differs at the gateway")

    def refuses(self, code: str, call: Callable[..., Any], **args: Any) -> None:
        with self.assertRaises(ClientError) as caught:
            call(**args)
        self.assertEqual(caught.exception.response["Error"]["Code"], code)

    def test_objects(self) -> None:
        data = os.urandom(100_000)
        put = self.s3.put_object(**self.at("a/b"), Body=data, Metadata={"run": "7"}, ContentType="image/png")
        self.assertEqual(put["ETag"], f'"{hashlib.md5(data).hexdigest()}"')
        self.holds("a/b", data)
        head = self.s3.head_object(**self.at("a/b"))
        self.assertEqual((head["Metadata"], head["ContentType"]), ({"run": "7"}, "image/png"))
        self.assertEqual(self.s3.get_object(**self.at("a/b"), Range="bytes=-10")["Body"].read(), data[-10:])

        with open(self.dir / "a/b", "r+b") as f:
            f.write(b"changed")
        self.holds("a/b", b"changed" + data[7:])
        self.refuses("PreconditionFailed", self.s3.get_object, **self.at("a/b"), IfMatch=put["ETag"])
        (self.dir / "a/b").rename(self.dir / "c")
        self.refuses("NoSuchKey", self.s3.get_object, **self.at("a/b"))
        self.s3.delete_object(**self.at("c"))
        self.assertFalse((self.dir / "c").exists())

    def test_parts_and_copies(self) -> None:
        data = os.urandom(12 * MIB + 3)
        self.s3.upload_fileobj(io.BytesIO(data), self.bucket, "big", Config=PARTS)
        sums = b"".join(hashlib.md5(data[at : at + 5 * MIB]).digest() for at in range(0, len(data), 5 * MIB))
        self.assertEqual(self.s3.head_object(**self.at("big"))["ETag"], f'"{hashlib.md5(sums).hexdigest()}-3"')
        self.s3.copy_object(**self.at("whole"), CopySource=self.at("big"))
        self.s3.copy(self.at("big"), self.bucket, "in parts", Config=TransferConfig(multipart_threshold=1, multipart_chunksize=5 * MIB + 1))
        with open(self.dir / "big", "r+b") as f:
            f.write(b"changed")
        self.holds("big", b"changed" + data[7:])
        self.holds("whole", data)
        self.holds("in parts", data)

    def test_an_aborted_upload(self) -> None:
        upload = self.s3.create_multipart_upload(**self.at("a/b"))["UploadId"]
        self.s3.upload_part(**self.at("a/b"), UploadId=upload, PartNumber=1, Body=b"part")
        self.assertEqual(self.s3.list_objects_v2(Bucket=self.bucket)["KeyCount"], 0)
        self.assertEqual([u["UploadId"] for u in self.s3.list_multipart_uploads(Bucket=self.bucket)["Uploads"]], [upload])
        self.s3.abort_multipart_upload(**self.at("a/b"), UploadId=upload)
        self.assertEqual(os.listdir(self.dir), [])

    def test_odd_names_in_order(self) -> None:
        keys = ["a b", "a+b", "a%2Fb", "a\nb", "a\tb", "a\\b", "a-b", "a.b", "a/b", "a0", " a ", "\uff5e", "\U0001f642", "n" * 255]
        for key in keys:
            self.s3.put_object(**self.at(key), Body=key.encode())
            self.holds(key, key.encode())
        for version in ("list_objects", "list_objects_v2"):
            pages = self.s3.get_paginator(version).paginate(Bucket=self.bucket, PaginationConfig={"PageSize": 3})
            self.assertEqual([o["Key"] for page in pages for o in page["Contents"]], sorted(keys, key=str.encode))

    def test_presigned_urls(self) -> None:
        for version in ("s3", "s3v4"):  # the first is version 2, the default
            s3 = boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"], config=Config(signature_version=version))
            key, data = f"{version}/a b/c+d", os.urandom(MIB)
            put = s3.generate_presigned_url("put_object", {**self.at(key), "ContentType": "image/png", "Metadata": {"run": "7"}})
            urllib.request.urlopen(
                urllib.request.Request(put, data, {"Content-Type": "image/png", "x-amz-meta-run": "7"}, method="PUT")
            ).close()
            self.holds(key, data)
            get = s3.generate_presigned_url("get_object", {**self.at(key), "ResponseContentDisposition": 'attachment; filename="a b"'})
            with urllib.request.urlopen(get) as answer:
                self.assertTrue(answer.read() == data)
                headers = [answer.headers[name] for name in ("Content-Type", "x-amz-meta-run", "Content-Disposition")]
                self.assertEqual(headers, ["image/png", "7", 'attachment; filename="a b"'])

            upload = {**self.at(key), "UploadId": self.s3.create_multipart_upload(**self.at(key))["UploadId"]}
            part = s3.generate_presigned_url("upload_part", {**upload, "PartNumber": 1})
            with urllib.request.urlopen(urllib.request.Request(part, b"part", {"Content-Type": ""}, method="PUT")) as answer:
                self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": answer.headers["ETag"]}]})
            self.holds(key, b"part")


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
