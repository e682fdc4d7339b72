package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/internal/host"
	"rfs/node"
	"rfs/raftmeta/replica"
)

func newRecover(path *string) *cobra.Command {
	var r recovery
	c := &cobra.Command{
		Use:   "recover",
		Short: "Continue with one metadata replica after the majority is lost for good",
		Long: `Make the metadata replica of this host the only replica of its cluster. The command is for a cluster that has
lost the majority of its replicas for good, and therefore has no leader.

Stop rfsd on this host first, and leave it running on the other storage nodes: the command asks them for the newest
cluster map, since slots may have moved.

If several replicas survive, use the one with the highest index: run the command on each, and
answer "no" to compare them.

The last changes of names and attributes are lost if only the other replicas had them. Never start rfsd again on
the meta.dir of another old replica: empty the directory, and add the replica with "rfs meta add". The targets
compare their data with each other when they come back.

With --from the command makes the replica from a backup ("rfs meta backup") in an empty meta.dir.

In a cluster with several metadata groups, --group names the group that has lost its majority. The store of group N is
the folder group-N in meta.dir: keep the folders of the healthy groups. --from without --group restores all groups on
this host.`,
		Example: "  rfsd cluster recover\n  rfsd cluster recover --from /backup/rfs-meta --yes\n  rfsd cluster recover --group 3",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := load(*path)
			if err != nil {
				return err
			}
			if !cfg.Has(config.RoleMeta) {
				return cli.Usage("%s: this node has no metadata replica: node.roles lacks %q", *path, config.RoleMeta)
			}
			r.everyGroup = !c.Flags().Changed("group")
			return r.run(c, cfg)
		},
	}
	c.Flags().StringVar(&r.from, "from", "", "make the replica from the backup in `FILE`; meta.dir must be empty")
	c.Flags().Uint32Var(&r.group, "group", 0, "recover only the metadata group `N` (default: group 0, or all groups of the backup)")
	c.Flags().BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&r.asJSON, "json", false, "print the recovered state as JSON")
	return c
}

// recovery has the options of the command.
type recovery struct {
	from        string
	group       uint32
	everyGroup  bool // of a backup
	yes, asJSON bool
}

// recovered is what the command prints as JSON.
type recovered struct {
	replica.Recovery
	Groups []replica.Recovery `json:"groups,omitempty"` // the further ones of a backup
}

func (r *recovery) run(c *cobra.Command, cfg config.Daemon) error {
	all, err := r.open(cfg.Meta.Dir)
	recs := make([]replica.Recovery, len(all))
	for i := 0; i < len(all) && err == nil; i++ {
		recs[i], err = all[i].Report()
	}
	prompt := c.OutOrStdout()
	if r.asJSON {
		prompt = c.ErrOrStderr()
	}
	if err == nil && recs[0].Group == 0 {
		err = learnMap(c.Context(), prompt, cfg, all[0])
	}
	if err == nil && !r.yes && !confirm(c.InOrStdin(), prompt, recs, cfg.Meta.Dir) {
		err = errors.New("cluster recover: nothing was changed")
	}
	addr := node.ParseAddr(cfg.Node.Advertise)
	addr.Local, addr.HostID = cfg.Node.Socket, host.ID()
	for i := 0; i < len(all) && err == nil; i++ {
		err = all[i].Recover(addr)
	}
	end := (*replica.Survivor).Close
	if err != nil && r.from != "" {
		end = (*replica.Survivor).Discard // the directory was empty before
	}
	for _, s := range all {
		err = errors.Join(err, end(s))
	}
	if err != nil {
		return err
	}
	if r.asJSON {
		return cli.JSON(c.OutOrStdout(), recovered{recs[0], recs[1:]})
	}
	showRecovered(c.OutOrStdout(), recs)
	return nil
}

// open opens the replicas with which the cluster will continue. With a backup, it first restores them into dir. It
// returns those that are open even after an error.
func (r *recovery) open(dir string) ([]*replica.Survivor, error) {
	log := slog.New(slog.DiscardHandler)
	if r.from == "" {
		s, err := replica.OpenSurvivor(replica.StoreDir(dir, r.group), nil, log)
		if err != nil {
			return nil, err
		}
		return []*replica.Survivor{s}, nil
	}
	f, err := os.Open(r.from)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	all, err := replica.RestoreGroups(dir, nil, f, func(group uint32) bool { return r.everyGroup || group == r.group }, log)
	if err == nil && len(all) == 0 {
		err = fmt.Errorf("the backup %s has no metadata group %d: %w", r.from, r.group, rfs.ErrNotFound)
	}
	return all, err
}

// learnMap finds out where the shards are now, and says which nodes could not tell.
func learnMap(ctx context.Context, out io.Writer, cfg config.Daemon, s *replica.Survivor) error {
	id, err := config.ReadMemberKey(cfg.Cluster.KeyFile)
	if err != nil {
		return err
	}
	connect.SizeArena(&cfg, host.Memory())
	cfg.Transport.Mode = config.ModeTCP // a recovery must not depend on a device
	network, err := node.OpenNetwork(cfg.Transport, id, "rfsd cluster recover", slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	epoch, silent, err := s.LearnMap(ctx, network.Transport, network.Arena, cfg.Node.StateDir)
	if err = errors.Join(err, network.Close()); err != nil {
		return err
	}
	fmt.Fprintf(out, "the newest cluster map that was found has epoch %d\n", epoch)
	if len(silent) > 0 {
		fmt.Fprintf(out, "these storage nodes sent no map:\n  %s\n", strings.Join(silent, "\n  "))
		fmt.Fprintln(out, "a node with a newer map keeps its targets down until you recover again while it runs")
		fmt.Fprintln(out, `keys whose revocation only these nodes know are valid until one returns: check "rfs client revoked"`)
	}
	return nil
}

func showRecovered(w io.Writer, recs []replica.Recovery) {
	for _, rec := range recs {
		fmt.Fprintf(w, "replica %d is now the only replica of %s, with the state of %s.\n", rec.Replica, nameOf(rec), momentOf(rec))
	}
	if recs[0].Group == 0 {
		fmt.Fprintln(w, `the recovered spaces, the trash and the purges wait for 7 days: see "rfs job ls"`)
	}
	switch group := recs[0].Group; {
	case len(recs) > 1:
		fmt.Fprintln(w, `next: start rfsd on this host; empty meta.dir on the other hosts, start rfsd there, and run "rfs meta add --group N HOST:PORT" for each group and host; then run "rfs fsck"`)
	case group != 0:
		fmt.Fprintf(w, "next: start rfsd on this host; remove %s on the hosts of the other replicas, start rfsd there, and run \"rfs meta add --group %d HOST:PORT\" for each; then run \"rfs fsck\"\n",
			replica.StoreDir("meta.dir", group), group)
	default:
		fmt.Fprintln(w, `next: start rfsd on this host; empty meta.dir on the hosts of the other replicas, except for folders group-N, start rfsd there, and run "rfs meta add HOST:PORT" for each; then run "rfs fsck"`)
	}
}

func nameOf(rec replica.Recovery) string {
	if rec.Group != 0 {
		return fmt.Sprintf("group %d of cluster %v", rec.Group, rec.Cluster)
	}
	return fmt.Sprint("cluster ", rec.Cluster)
}

func momentOf(rec replica.Recovery) string {
	at := "an unknown time"
	if rec.Time != nil {
		at = fmt.Sprintf("%s (%v ago)", rec.Time.Format(time.RFC3339), time.Since(*rec.Time).Round(time.Second))
	}
	return fmt.Sprintf("%s, index %d", at, rec.Index)
}

// confirm shows the states of the replicas, says what is lost, and asks for confirmation.
func confirm(in io.Reader, out io.Writer, recs []replica.Recovery, dir string) bool {
	for _, rec := range recs {
		var members []string
		for _, m := range rec.Members {
			members = append(members, fmt.Sprintf("%d at %s", m.ID, m.Addr.Address))
		}
		fmt.Fprintf(out, "%s, replica %d in %s\n  last command   %s\n  files          %d\n  replicas       %s\n",
			nameOf(rec), rec.Replica, replica.StoreDir(dir, rec.Group), momentOf(rec), rec.Inodes, strings.Join(members, ", "))
	}
	fmt.Fprintf(out, "The cluster will trust this host's clock, which says %s.\n", time.Now().Format(time.RFC3339))
	fmt.Fprint(out, `All changes after the last command are lost, with the files that were created since.
The other replicas can never be used again. Type "yes" to continue with this one alone: `)
	answer, _ := bufio.NewReader(io.LimitReader(in, 1<<10)).ReadString('\n')
	return strings.EqualFold(strings.TrimSpace(answer), "yes")
}
