package transfer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"rfs/transfer/internal/plan"
)

// The first names of a file and of a symbolic link fail after the plan is made. Their other names still arrive, as one file.
func TestHardLinksArriveWithoutTheirFirstName(t *testing.T) {
	const names = plan.Tries + 2
	copiers := map[string]func(c Copier, from, to string) error{
		"get -a": func(c Copier, from, to string) error {
			c.Archive = true
			_, err := c.Get(t.Context(), []string{from}, filepath.Dir(to), true)
			return err
		},
		"sync -H": func(c Copier, from, to string) error {
			var failed error
			s := Syncing{HardLinks: true, Copier: c, Changed: func(c SyncChange) { failed = errors.Join(failed, c.Err) }}
			_, _, err := trySync(t.Context(), s, from+"/", to)
			return errors.Join(err, failed)
		},
		"staging": func(c Copier, from, to string) error {
			_, err := (&Staging{From: from, To: to, Planned: c.Planned}).Run(t.Context())
			return err
		},
		"staging in 2 shares": func(c Copier, from, to string) (err error) {
			for i := range 2 {
				_, err = (&Staging{From: from, To: to, Planned: c.Planned, Share: i, Shares: 2, Manifest: to + ".json"}).Run(t.Context())
			}
			return err
		},
	}
	for name, copyTree := range copiers {
		for _, failing := range []int{1, plan.Tries - 1, plan.Tries} {
			t.Run(fmt.Sprint(name, ",", failing), func(t *testing.T) {
				from, to := filepath.Join(memoryDir(t), "tree"), filepath.Join(memoryDir(t), "tree")
				sh(t, fmt.Sprintf("mkdir %s %s; cd %[2]s; echo text > f1; ln -s away l1; for i in $(seq 2 %d); do ln f1 f$i; ln -P l1 l$i; done",
					to, from, names))
				block := sync.OnceFunc(func() {
					sh(t, fmt.Sprintf("cd %s; for i in $(seq %d); do mkdir -p f$i/mine l$i/mine; done", to, failing))
				})
				plans := 0
				if err := copyTree(Copier{Planned: func(int, int64) { plans++; block() }}, from, to); err == nil {
					t.Error("the copy reports no failure")
				}
				if name == "get -a" && plans != 1 {
					t.Errorf("Planned was called %d times", plans)
				}
				if failing < plan.Tries {
					sh(t, fmt.Sprintf(`cd %s; grep -q text f%d; test $(stat -c %%h f%[2]d) = %d; test $(stat -c %%h l%[2]d) = %[3]d`, to, names, names-failing))
				} else if _, err := os.Lstat(fmt.Sprint(to, "/f", names)); err == nil {
					t.Errorf("the file was tried under more than %d names", plan.Tries)
				}

				sh(t, "cd "+to+"; for d in */; do rmdir ${d}mine $d; done")
				ok(t, copyTree(Copier{}, from, to))
				compareTrees(t, to, from)
			})
		}
	}
}
