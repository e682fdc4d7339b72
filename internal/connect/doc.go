// Package connect turns a client's configuration into a connection to a cluster. It is the one package that chooses
// what carries the calls: TCP, a Unix socket, an RDMA device, or RoCE in software.
//
//	Open(config) --> Cluster --- Files --> client.FS     a session, and the files
//	                  |-- Meta     session.Client        calls to the metadata service
//	                  '-- Network  arena and transport   keys and certificates are read again when they change
//
// A daemon needs the same Network for its own calls and listeners, and gets it as a DaemonNetwork.
//
// Programs that only use files, such as those built on rfsclient, import this package and not package node. So they
// link neither Pebble nor Raft, and get no pprof handlers on http.DefaultServeMux. Package node has public aliases of
// Cluster, Network and TargetScrub: each exported field or method of these three types is public API.
package connect
