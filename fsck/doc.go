// Package fsck checks the names of a cluster against the shards on its targets, while the cluster is in use.
//
//	metadata leader --backup, as of one moment--> inodes, entries       in temporary files
//	                                                |
//	                  entries against inodes: names, links, sizes of directories
//	                  names in the trash against their directories and inodes
//	                  extents and versions against the records of sealed objects
//	                                                |
//	targets --LIST of each slot, by inode--> stripes against inodes     no inode, members without their shard
//	                                                |
//	                                 suspects, looked at again some seconds later
//	                                                |
//	                                     findings, repairs, report
//
// The backup is consistent in itself, so that what is wrong with names is wrong. The lists of targets come later, and
// from different moments. What looks wrong there is only a suspect: a write, a deletion or a truncation may be under
// way. It becomes a finding if the same shard still is wrong when the targets and the metadata leader are asked again.
//
// The inodes and entries are in files without names, mapped into memory, so that the kernel decides how much memory
// they take: some 90 bytes for each file of the cluster, and as many for each extent or version of one. In a cluster of more than 32 million inodes, the data is listed
// for that many after the other, so that 2 GB are enough. A check with a state file saves how far it is after every 4 million. Targets are asked for one list at a time, and rest for as long
// as each took.
package fsck
