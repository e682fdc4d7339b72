// Package objects keeps the objects of S3 as files, with the permissions of a user. It knows no HTTP, and keeps
// nothing but caches.
//
//	s3://data/a/b.txt     ROOT/data/a/b.txt
//	s3://job-4711/out/x   /jobs/4711/out/x
//
//	Store -> Bucket, as one User sees it -> Put, Copy, Stat, Open, Delete, List
//	                                     -> Upload -> PutPart, CopyPart, Complete, Abort
//
// A key is resolved one component at a time, without following symbolic links, so it cannot escape its bucket.
//
// # Extended attributes of objects
//
//	user.s3.etag            the ETag without quotes, or "-" if no MD5 is known |
//	                        " " algorithm ":" checksum in base64, if there is one |
//	                        " upload:" id, after a multipart upload |
//	                        " @" inode "." version of the bytes, both hexadecimal
//	user.s3.parts           the sizes of the parts, like "8388608x3,100"
//	user.s3.part-checksums  the checksums of the parts, one after the other as raw bytes, if they fit 8 KiB
//	user.s3.content-type    that header; the same for cache-control, content-disposition, content-encoding,
//	                        content-language and expires
//	user.s3.meta.NAME       the header x-amz-meta-NAME
//	user.s3.tags            the tags, encoded like the query of a URL
//	user.s3.implied         on a directory that was made for the keys below it; it goes with the last of them
//
// The first three count only while the file has that inode and version, and so does the metadata mtime, md5chksum and
// s3cmd-attrs. A directory with user.s3.etag is an object itself.
//
// # Unfinished uploads
//
// The parts are files in the directory .rfs-upload-ID, named by their numbers in 5 digits. Its attribute
// trusted.rfs.no-trash keeps them out of the trash. Everybody may list it. The parts have the permissions of the
// object, by a default ACL if that replaces a file. A record of the cluster leads to that directory:
//
//	upload/BUCKET/KEY 0 ID   BUCKET is the inode, in 16 hexadecimal digits; the value is JSON
//	  version 1, uid, holder (the inode that has the directory), created, expires, xattrs, algorithm and checksum_type
package objects
