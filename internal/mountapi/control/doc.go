// Package control lets users without a cluster key question their mount. It owns both ends of that exchange, and the identity
// of a caller (caller.go).
//
//	rfs du DIR                        kernel                        mount
//	Client.Open(DIR) ---- open(2) --> resolves the path, and
//	                                  checks the right to read
//	sumPage.ask --------- ioctl(2) -> names the inode and --------> Door.Answer: Identify reads the thread's ids,
//	                                  the thread that waits         visit.sum checks them and fills one page
//	               <----------------- at most 16 KiB of JSON ------
//
// The kernel resolves paths, so symbolic links, bind mounts and mount namespaces mean what they mean to the caller. A request
// reaches what is at or below the open directory, and nothing else. Answers about the account around it have no names
// that the caller could not find by itself (above.go).
//
// The mount keeps nothing between two requests. A long answer comes in pages, and the caller holds the cursor. So a caller that
// is killed or stops reading costs nothing. Only a bounded number of requests is at work (lanes.go).
//
// # A new request
//
// A request is a name, a type for its arguments, one for its answer, and a method of visit: see sum.go. The method must
// check the caller's permissions, trust no argument, and do a bounded amount of work. Commands and mounts of different releases
// meet, so names and fields keep their meaning. Names of files are []byte, since JSON changes strings that are not UTF-8.
package control
