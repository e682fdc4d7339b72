// Rfs-bench measures a site's cluster from its nodes. It also has single-machine benchmarks: a mount compared with
// other file systems, the ring, the cache, broadcasts, the transports, a growing cluster, rebuilds, and S3.
package main

import "rfs/bench/command"

func main() { command.Main() }
