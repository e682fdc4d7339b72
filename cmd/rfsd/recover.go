package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/node"
	"rfs/raftmeta/replica"
)

func newRecover(path *string) *cobra.Command {
	var from string
	var yes, asJSON bool
	c := &cobra.Command{
		Use:   "recover",
		Short: "Continue with one metadata replica after the majority is lost for good",
		Long: `Make the metadata replica of this host the only replica of its cluster. The command is for a cluster that has
lost the majority of its replicas for good, and therefore has no leader.

Stop rfsd first. If several replicas survive, use the one with the highest index: run the command on each, and
answer "no" to compare them.

The last changes of names and attributes are lost if only the other replicas had them. Never start rfsd again on
the meta.dir of another old replica: empty the directory, and add the replica with "rfs meta add". The targets
compare their data with each other when they come back.

With --from the command makes the replica from a backup ("rfs meta backup") in an empty meta.dir.`,
		Example: "  rfsd cluster recover\n  rfsd cluster recover --from /backup/rfs-meta --yes",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := load(*path)
			if err != nil {
				return err
			}
			if !cfg.Has(config.RoleMeta) {
				return cli.Usage("%s: this node has no metadata replica: node.roles lacks %q", *path, config.RoleMeta)
			}
			s, err := openSurvivor(cfg, from)
			if err != nil {
				return err
			}
			defer s.Close()
			rec, err := s.Report()
			if err != nil {
				return err
			}
			if !yes {
				prompt := c.OutOrStdout()
				if asJSON {
					prompt = c.ErrOrStderr()
				}
				if !confirm(c.InOrStdin(), prompt, rec, cfg.Meta.Dir) {
					err := errors.New("cluster recover: nothing was changed")
					if from != "" { // undo the restore; the directory was empty before
						err = errors.Join(err, s.Close(), removeContent(cfg.Meta.Dir))
					}
					return err
				}
			}
			addr := node.ParseAddr(cfg.Node.Advertise)
			addr.Local, addr.HostID = cfg.Node.Socket, host.ID()
			if err := s.Recover(addr); err != nil {
				return err
			}
			if asJSON {
				return cli.JSON(c.OutOrStdout(), rec)
			}
			fmt.Fprintf(c.OutOrStdout(), `replica %d is now the only replica of cluster %v, with the state of %s.
next: start rfsd on this host; empty meta.dir on the hosts of the other replicas, start rfsd there, and run "rfs meta add HOST:PORT" for each
`, rec.Replica, rec.Cluster, momentOf(rec))
			return nil
		},
	}
	c.Flags().StringVar(&from, "from", "", "make the replica from the backup in `FILE`; meta.dir must be empty")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&asJSON, "json", false, "print the recovered state as JSON")
	return c
}

// openSurvivor opens the replica with which the cluster will continue. If from is set, it first restores that backup
// into meta.dir.
func openSurvivor(cfg config.Daemon, from string) (*replica.Survivor, error) {
	log := slog.New(slog.DiscardHandler)
	if from == "" {
		return replica.OpenSurvivor(cfg.Meta.Dir, nil, log)
	}
	f, err := os.Open(from)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return replica.Restore(cfg.Meta.Dir, nil, f, log)
}

// removeContent removes everything in a directory.
func removeContent(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

func momentOf(rec replica.Recovery) string {
	at := "an unknown time"
	if rec.Time != nil {
		at = fmt.Sprintf("%s (%v ago)", rec.Time.Format(time.RFC3339), time.Since(*rec.Time).Round(time.Second))
	}
	return fmt.Sprintf("%s, index %d", at, rec.Index)
}

// confirm shows the state of the replica, says what is lost, and asks for confirmation.
func confirm(in io.Reader, out io.Writer, rec replica.Recovery, dir string) bool {
	fmt.Fprintf(out, "cluster %v, replica %d in %s\n  last command   %s\n  files          %d\n  replicas       ", rec.Cluster, rec.Replica, dir, momentOf(rec), rec.Inodes)
	for i, m := range rec.Members {
		if i > 0 {
			fmt.Fprint(out, ", ")
		}
		fmt.Fprintf(out, "%d at %s", m.ID, m.Addr.Address)
	}
	fmt.Fprintf(out, `
All changes after the last command are lost for good, with the contents of files that were created since.
The other replicas can never be used again. Type "yes" to continue with this one alone: `)
	answer, _ := bufio.NewReader(io.LimitReader(in, 1<<10)).ReadString('\n')
	return strings.EqualFold(strings.TrimSpace(answer), "yes")
}
