package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The files of a run count towards two quotas. The root's quota limits their bytes, and the quota of the user who owns
// most of them limits their number. The clients often reach both limits.
var quotas = []attr.Account{
	{Dir: rfs.RootInode, Limit: attr.Quota{Bytes: files * fileGrains * grain * 2 / 3, Files: 1 << 20}},
	{Dir: attr.UserAccount(0), Limit: attr.Quota{Bytes: 1 << 30, Files: 5 + emptyDirs + files + madeNames - 1 + smallFiles}},
}

// Make the clients' quota reservations small compared with the files.
func init() { attr.Slack = attr.Quota{Bytes: 2 * grain, Files: 1} }

// longestCount is how long the counters may differ from the files when nothing is broken.
const longestCount = time.Minute

// setQuotas sets the quotas and waits until the existing files are counted, because a quota only limits files that it
// has counted.
func (c *cluster) setQuotas(ctx context.Context) error {
	for _, q := range quotas {
		if err := c.admin.SetQuota(ctx, q.Dir, q.Limit); err != nil {
			return err
		}
	}
	for _, q := range quotas {
		for is := (attr.Account{Counting: true}); is.Counting; time.Sleep(100 * time.Millisecond) {
			var err error
			if is, err = c.admin.Usage(ctx, q.Dir); err != nil {
				return err
			}
		}
	}
	return nil
}

// limited watches the quotas until ctx ends, and returns an error if one is exceeded by more than the manual allows.
//
// A limit of files is exact in a cluster that began with version 3 or later. Other limits may be exceeded by attr.Slack
// for each client, which spares clients waiting for each other. Clients that have ended count, since their files stay.
//
// A write that failed with ENOSPC and was given up holds no reservation, but some targets may have its bytes. If a
// writer of that file dies later, the metadata service takes the file's size from the targets. It cannot tell these
// bytes from acknowledged ones, so it has to keep them, even beyond the limit. Only such writes add to c.unreserved.
func (c *cluster) limited(ctx context.Context) error {
	slack := attr.Slack
	if c.version() >= placement.Version3 {
		slack.Files = 0
	}
	for pause.For(ctx, 100*time.Millisecond) {
		for _, q := range quotas {
			is, err := c.admin.Usage(ctx, q.Dir)
			n := c.clients.Load()
			over := is.Used.Sub(q.Limit)
			if err == nil && (over.Bytes > n*slack.Bytes+c.unreserved.Load() || over.Files > n*slack.Files) {
				return fmt.Errorf("%d clients use %+v of the quota of %s, which is %+v", n, is.Used, attr.NameAccount(q.Dir), q.Limit)
			}
		}
	}
	return nil
}

// counted waits until the quotas' counters match the existing files. No client may be running, since it could hold
// removed files open.
func (c *cluster) counted(ctx context.Context) error {
	var there attr.Quota
	var counted attr.Account
	for end := time.Now().Add(longestCount); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		there = attr.Quota{Files: 1} // the root
		var crowd attr.Quota
		all, err := c.below(ctx, rfs.RootInode)
		if err != nil {
			return err
		}
		seen := map[rfs.InodeID]bool{}
		for _, e := range all {
			if !seen[e.Inode] {
				there, seen[e.Inode] = there.Add(e.Attr.Counts()), true
			}
			if e.Attr.UID == crowdUser {
				crowd = crowd.Add(e.Attr.Counts())
			}
		}
		wrong := slices.ContainsFunc(quotas, func(q attr.Account) bool {
			counted, err = c.admin.Usage(ctx, q.Dir)
			if attr.IsOwner(q.Dir) {
				counted.Used = counted.Used.Add(crowd)
			}
			return err != nil || counted.Used != there || counted.Counting
		})
		if err != nil || !wrong {
			return err
		}
	}
	return fmt.Errorf("%v after all faults ended, the quota of %s counts %+v, and there is %+v", longestCount, attr.NameAccount(counted.Dir), counted, there)
}
