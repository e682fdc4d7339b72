// Rfs-bench measures a site's cluster from its nodes. On one machine it measures a mount beside other file systems,
// its ring, its cache, a broadcast, the transports, a cluster as it fills, one that loses a target, and S3.
package main

import "rfs/bench/command"

func main() { command.Main() }
