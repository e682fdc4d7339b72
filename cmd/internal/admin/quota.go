package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strconv"
	"strings"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/internal/mountapi/control"
	"rfs/internal/observe/overview"
	"rfs/internal/tree/paging"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// ParseLimit reads the two limits of a quota, like "2TiB" and "5M".
func ParseLimit(size, count string) (attr.Quota, error) {
	bytes, err := config.ParseSize(size)
	if err != nil {
		return attr.Quota{}, err
	}
	files, err := parseCount(count)
	return attr.Quota{Bytes: bytes.Bytes, Files: files}, err
}

// parseCount returns a number that may end in k, M or G.
func parseCount(s string) (int64, error) {
	digits, factor := s, int64(1)
	if i := strings.IndexAny(s, "kKmMgG"); i == len(s)-1 && i > 0 {
		digits, factor = s[:i], map[byte]int64{'k': 1e3, 'm': 1e6, 'g': 1e9}[s[i]|0x20]
	}
	n, err := strconv.ParseFloat(digits, 64)
	if err != nil || !(n >= 0 && n*float64(factor) < math.MaxInt64) || factor == 1 && n != math.Trunc(n) {
		return 0, fmt.Errorf("%q is not a number of files, like 500k or 5M: %w", s, rfs.ErrInvalid)
	}
	return int64(n * float64(factor)), nil
}

// SetQuota sets the quota of an account. The flags bytes and files select the limits to change.
func SetQuota(ctx context.Context, cl *node.Cluster, account rfs.InodeID, limit attr.Quota, bytes, files bool) error {
	if !bytes || !files {
		is, err := cl.Meta.Usage(ctx, account)
		if err != nil && !errors.Is(err, rfs.ErrNotFound) {
			return err
		}
		if !bytes {
			limit.Bytes = is.Limit.Bytes
		}
		if !files {
			limit.Files = is.Limit.Files
		}
	}
	return cl.Meta.SetQuota(ctx, account, limit)
}

// QuotaLine is a directory, user or group with a quota, as `rfs quota ls` shows it.
type QuotaLine struct {
	Path     string      `json:"path,omitempty"`
	Above    bool        `json:"above,omitempty"` // the directory is somewhere above Path
	Inode    rfs.InodeID `json:"inode,omitempty"`
	User     string      `json:"user,omitempty"`
	UID      *uint32     `json:"uid,omitempty"`
	Group    string      `json:"group,omitempty"`
	GID      *uint32     `json:"gid,omitempty"`
	Used     attr.Quota  `json:"used"`
	Limit    attr.Quota  `json:"limit"`              // 0: none
	Counting bool        `json:"counting,omitempty"` // not all files are counted yet
}

// NewQuotaLine describes an account. path is the account's directory, and is ignored for a user or group.
func NewQuotaLine(a attr.Account, path string) QuotaLine {
	l := QuotaLine{Used: a.Used, Limit: a.Limit, Counting: a.Counting}
	if l.UID, l.GID = a.Owner(); l.UID != nil {
		l.User = host.UserName(*l.UID)
	} else if l.GID != nil {
		l.Group = host.GroupName(*l.GID)
	} else {
		l.Path, l.Inode = path, a.Dir
	}
	return l
}

// Quotas returns all quotas of the cluster. If a further metadata group does not answer, it returns the others with
// the error.
func Quotas(ctx context.Context, cl *node.Cluster) ([]QuotaLine, error) {
	as, err := cl.Meta.Accounts(ctx)
	var names paging.Names = cl.Meta
	if len(as) > 0 && errors.Is(ctx.Err(), context.DeadlineExceeded) { // that group has used up the time for the paths
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), AskTimeout)
		defer cancel()
		names = overview.Answering(ctx, cl.Meta)
	}
	dirs := map[rfs.InodeID]bool{}
	for _, a := range as {
		if !attr.IsOwner(a.Dir) {
			dirs[a.Dir] = true
		}
	}
	paths, lines := pathsOf(ctx, names, dirs), []QuotaLine{}
	for _, a := range as {
		lines = append(lines, NewQuotaLine(a, paths[a.Dir]))
	}
	return lines, err
}

// Compare orders directories before users, and users before groups.
func (l QuotaLine) Compare(b QuotaLine) int {
	return cmp.Or(cmp.Compare(l.Group, b.Group), cmp.Compare(l.User, b.User), cmp.Compare(l.Path, b.Path))
}

// of returns the quota's directory, user or group as text.
func (l QuotaLine) of() string {
	switch {
	case l.User != "":
		return "user " + l.User
	case l.Group != "":
		return "group " + l.Group
	case l.Above:
		return "above " + l.Path
	}
	return cmp.Or(l.Path, "inode "+l.Inode.String())
}

// ShowQuotas prints a table of quotas.
func ShowQuotas(w io.Writer, lines []QuotaLine) {
	t := cli.Table(w, "quota of", "used", "limit", "files", "limit", "")
	for _, l := range lines {
		more, limit, files := "", "-", "-"
		if l.Counting {
			more = "+"
		}
		if l.Limit.Bytes > 0 {
			limit = cli.Bytes(l.Limit.Bytes)
		}
		if l.Limit.Files > 0 {
			files = strconv.FormatInt(l.Limit.Files, 10)
		}
		var full string
		if l.Limit.Bytes > 0 && l.Used.Bytes >= l.Limit.Bytes || l.Limit.Files > 0 && l.Used.Files >= l.Limit.Files {
			full = "full"
		}
		t.AppendRow([]any{cli.Name(l.of()), cli.Bytes(l.Used.Bytes) + more, limit, strconv.FormatInt(l.Used.Files, 10) + more, files, full})
	}
	t.Render()
}

// TreeSize is what `rfs du` prints of a directory.
type TreeSize struct {
	Path string `json:"path"`
	attr.Quota
	Closed int `json:"closed,omitempty"` // directories that the user may not read, whose files are missing
}

// SizeOfTree sums up the files below a path, and returns a list with that one sum. For a directory with a quota it
// uses the quota's counters.
func SizeOfTree(ctx context.Context, fs *Files, p string) ([]TreeSize, error) {
	a, err := fs.WalkNoFollow(ctx, p)
	if err != nil {
		return nil, err
	}
	var as []attr.Account
	if a.IsDir() && !attr.IsSnapshot(a.Inode) {
		if as, err = fs.Cluster.Meta.AccountsBelow(ctx, a.Inode); err != nil {
			return nil, err
		}
	}
	sum, err := control.SumOf(ctx, fs.FS, as, &a)
	return []TreeSize{{Path: p, Quota: sum}}, err
}

// ShowTreeSizes prints a table of sums.
func ShowTreeSizes(w io.Writer, sums []TreeSize) {
	t := cli.Table(w, "size", "files", "path")
	for _, s := range sums {
		t.AppendRow([]any{cli.Bytes(s.Bytes), s.Files, cli.Name(s.Path)})
	}
	t.Render()
}
