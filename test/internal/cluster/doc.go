// Package cluster has only tests. They break parts of a cluster of real processes while programs use
// it, and check that the programs notice nothing.
//
//	go test ---> scripts/cluster.sh up: 3 metadata replicas, 7 storage daemons and a client with a mount. Each
//	  |          is a process in a network of its own, connected by a switch. All start with the first release
//	  |          and are then upgraded one by one, by way of the second and the third.
//	  +--------> the same test binary on the client's network: runs programs on the mount, and kills
//	             (SIGKILL), pauses (SIGSTOP) and cuts off the other processes
//
// The last test replaces that cluster by one of the fourth release, and upgrades it. RFS_TEST_RELEASES selects the
// releases (package earlier).
package cluster
