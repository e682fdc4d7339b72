// Package harness has what the benchmarks of rfs-bench share: it starts systems, runs rounds, and reports.
//
// A benchmark runs on a machine with other load, and may be interrupted at any time. The harness keeps three rules:
//
//   - Nothing is left behind. Files, mounts and processes belong to a Workdir, which ends them in reverse order.
//   - Systems take turns (Rounds), so that other load slows them alike, and a table shows the Median round.
//   - Background work counts for the job that caused it, and does not slow the next one (WaitIdle).
//
// A benchmark that compares rfs with other file systems has this outline:
//
//	systems := append([]harness.Starter{harness.RFS(false)}, harness.Peers(progress)...)
//	for round, st := range harness.Rounds(3, systems) {
//		err := st.Use(ctx, "", func(s harness.System, _ string) error {
//			dirs, err := s.Mount(ctx, 1)
//			... // run the load in dirs[0], and append a result
//		})
//	}
//	t := harness.NewTable(w, "file system", "time")
//	for _, rounds := range harness.GroupBy(results, result.system) {
//		t.Add(rounds[0].system(), harness.Median(rounds, result.time).time())
//	}
//	t.Print()
//
// A benchmark of the commands of rfs makes a Workdir, and then calls its methods StartCluster, Mount and Run.
//
// The mounts of Cluster.Mount are served by this process. A load that maps files or executes programs from such a
// mount would deadlock it, and must run in another process.
package harness
