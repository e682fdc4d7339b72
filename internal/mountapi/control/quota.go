package control

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/raftmeta/attr"
)

// A caller can see the quotas of its own user and groups, and the quota that covers any directory that it may enter.

// A Quota is an account, with the local path of its directory if it has one.
type Quota struct {
	attr.Account
	Cluster string
	Local   []byte `json:",omitempty"` // in a mount's answer it is relative to the handle's path
	Above   bool   `json:"-"`          // the directory is somewhere above Local, where the user cannot look
}

// ErrUnknownCaller says that the mount does not know whose quotas to show.
var ErrUnknownCaller = errors.New("the mount cannot tell your user and groups, because it runs in another pid namespace or is mounted with mapped ids")

// Quota returns the quota of a user or group. If account is 0, it returns the quota that covers the handle's path. The
// list is empty if there is no such quota.
func (h *Handle) Quota(account rfs.InodeID) ([]Quota, error) {
	q, err := QuotaRequest.ask(h, account)
	switch {
	case errors.Is(err, unix.ENODATA):
		return nil, nil
	case errors.Is(err, unix.EPERM):
		return nil, fmt.Errorf("%w: without a cluster key you see only the quotas of your own user and groups", rfs.ErrPermission)
	case errors.Is(err, unix.ESRCH):
		return nil, ErrUnknownCaller
	case err != nil:
		return nil, err
	case account == 0:
		path, found := h.pathOf(q.Dir)
		q.Local, q.Above = []byte(path), !found
	}
	return []Quota{q}, nil
}

// pathOf returns the local path of a directory at or above the handle's path. If the user cannot reach that directory,
// it returns the highest one that they can, and false.
func (h *Handle) pathOf(dir rfs.InodeID) (path string, found bool) {
	if h.Stat.Ino == uint64(dir) {
		return h.Path, true
	}
	path, err := filepath.EvalSymlinks(h.Path)
	if cwd, _ := unix.Getwd(); !filepath.IsAbs(path) {
		path = filepath.Join(cwd, path)
	}
	if err != nil {
		return h.Path, false
	}
	for !found && path != filepath.Dir(path) && h.sameMount(unix.AT_FDCWD, filepath.Dir(path)) {
		path = filepath.Dir(path)
		st, _ := statx(unix.AT_FDCWD, path, 0)
		found = st.Ino == uint64(dir)
	}
	return path, found
}

// Limits returns the quotas that apply to the user at the handle's path: the directory's, the user's and the group's.
// The figures of df come from one of these.
func (h *Handle) Limits() ([]Quota, error) {
	list, err := h.Quota(0)
	if err != nil {
		return nil, err
	}
	own, err := LimitsRequest.ask(h, struct{}{})
	return append(list, own...), err
}

// A QuotaPage is a part of the list of quotas.
type QuotaPage struct {
	Quotas  []Quota
	Next    rfs.InodeID // 0: this is the last page
	Unknown bool        // the mount cannot tell the caller's user and groups
}

// Quotas returns the quota that covers the handle's path, the quotas of the subdirectories that the user can find, and
// the user's own quotas. If the mount cannot identify the user, it returns the directories' quotas together with
// ErrUnknownCaller.
func (h *Handle) Quotas() (all []Quota, err error) {
	if all, err = h.Quota(0); err != nil {
		return nil, err
	}
	for from := rfs.InodeID(0); ; {
		list, err := QuotasRequest.ask(h, from)
		for _, q := range list.Quotas {
			if q.Local != nil {
				q.Local = []byte(filepath.Join(h.Path, string(q.Local)))
			}
			all = append(all, q)
		}
		if from = list.Next; from == 0 && list.Unknown {
			return all, ErrUnknownCaller
		} else if from == 0 {
			return all, err
		}
	}
}
