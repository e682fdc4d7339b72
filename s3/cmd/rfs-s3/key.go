package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/s3/internal/gateway"
	"rfs/s3/internal/keys"
)

func newKey(o *options) *cobra.Command {
	c := &cobra.Command{Use: "key", Short: "Make, list and revoke the keys of users", Example: "  rfs-s3 key create --user ada\n  rfs-s3 key ls"}
	c.AddCommand(newKeyCreate(o), newKeyList(o), newKeyRevoke(o))
	return c
}

// withKeys runs do with the keys of the cluster.
func (o *options) withKeys(ctx context.Context, do func(*keys.Ring) error) error {
	cluster, err := o.connect(slog.New(slog.DiscardHandler), false)
	if err != nil {
		return err
	}
	defer cluster.Close()
	if err := gateway.CheckCluster(ctx, cluster); err != nil {
		return err
	}
	return do(&keys.Ring{Meta: cluster.Meta})
}

func newKeyCreate(o *options) *cobra.Command {
	var (
		k           keys.Key
		user, umask string
		groups      []string
		ttl         time.Duration
	)
	c := &cobra.Command{
		Use:   "create --user NAME",
		Short: "Make a key for a user, and print its secret once",
		Long: `Make a key that allows what a user may do on a mount. The key keeps the groups that the user has now. The command
prints the lines that a shell needs for "aws" and most other clients. No command shows the secret again.`,
		Example: `  rfs-s3 key create --user ada --comment "microscope 2" > ada.env
  rfs-s3 key create --user ada --job 4711 --json
  rfs-s3 key create --user 1500 --group 1500 --group bio --umask 007 --ttl 30d`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			mask, err := strconv.ParseUint(umask, 8, 9)
			if k.Umask = uint32(mask); err != nil {
				return cli.Usage("--umask %s: want 3 octal digits, such as 027", umask)
			}
			if err := setIDs(&k, user, groups); err != nil {
				return err
			}
			if c.Flags().Changed("job") && k.Job == "" { // probably an unset variable in a script
				return cli.Usage("--job needs a name: leave it out for a key that is bound to no job")
			} else if c.Flags().Changed("ttl") && ttl == 0 {
				return cli.Usage("--ttl needs a time above 0: leave it out for a key that does not expire")
			}
			return o.withKeys(c.Context(), func(ring *keys.Ring) error {
				if err := ring.Create(c.Context(), &k, ttl); err != nil {
					return err
				}
				if err := showSecret(c.OutOrStdout(), &k, o.json); err != nil { // nobody could use the key
					return errors.Join(fmt.Errorf("no key is made, since its secret could not be written: %w", err), ring.Revoke(c.Context(), k.Access))
				}
				return nil
			})
		},
	}
	f := c.Flags()
	f.StringVar(&user, "user", "", "the key stands for the user `NAME`, or a number")
	f.StringSliceVar(&groups, "group", nil, "the groups, `NAME`s or numbers, of which the first owns new files (default: those of the user)")
	f.StringVar(&umask, "umask", "022", "take the permissions in `MASK` off new files and directories")
	f.StringVar(&k.Job, "job", "", "the key is for the bucket job-`NAME` alone, and ends with that job")
	f.Var(when.Until(&ttl), "ttl", "the key ends after `TIME`, such as 8h or 30d")
	f.StringVar(&k.Comment, "comment", "", "a `TEXT` that \"key ls\" shows")
	return c
}

func showSecret(w io.Writer, k *keys.Key, json bool) error {
	if json {
		return cli.JSON(w, k)
	}
	_, err := fmt.Fprintf(w, "export AWS_ACCESS_KEY_ID=%s\nexport AWS_SECRET_ACCESS_KEY=%s\n", k.Access, k.Secret)
	return err
}

// setIDs gives a key its user and groups.
func setIDs(k *keys.Key, user string, groups []string) (err error) {
	if user == "" {
		return cli.Usage("key create: --user says whose key it is")
	}
	if k.UID, err = host.UserID(user); err != nil {
		return cli.Usage("--user %s: %w", user, err)
	}
	if len(groups) == 0 {
		u, err := host.LookupUserID(strconv.FormatUint(uint64(k.UID), 10))
		if err == nil {
			groups, err = host.GroupsOf(u)
		}
		if err != nil {
			return cli.Usage("--user %s: %w: name the groups with --group", user, err)
		}
		groups = append([]string{u.Gid}, groups...)
	}
	for _, name := range groups {
		gid, err := host.GroupID(name)
		if err != nil {
			return cli.Usage("--group %s: %w", name, err)
		}
		if !slices.Contains(k.Groups, gid) {
			k.Groups = append(k.Groups, gid)
		}
	}
	k.GID = k.Groups[0]
	return nil
}

func newKeyList(o *options) *cobra.Command {
	var user string
	c := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the keys that are valid, without their secrets",
		Example: "  rfs-s3 key ls\n  rfs-s3 key ls --user ada --json",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			var uid uint32
			if user != "" {
				if uid, err = host.UserID(user); err != nil {
					return cli.Usage("--user %s: %w", user, err)
				}
			}
			return o.withKeys(c.Context(), func(ring *keys.Ring) error {
				all, err := ring.List(c.Context())
				if err != nil {
					return err
				}
				all = slices.DeleteFunc(append([]*keys.Key{}, all...), func(k *keys.Key) bool { k.Secret = ""; return user != "" && k.UID != uid })
				slices.SortStableFunc(all, func(a, b *keys.Key) int { return a.Created.Compare(b.Created) })
				if o.json {
					return cli.JSON(c.OutOrStdout(), all)
				}
				showKeys(c.OutOrStdout(), all)
				return nil
			})
		},
	}
	c.Flags().StringVar(&user, "user", "", "only the keys of the user `NAME`, or of a number")
	return c
}

func showKeys(w io.Writer, all []*keys.Key) {
	t := cli.Table(w, "access key", "user", "group", "umask", "job", "created", "expires", "comment")
	for _, k := range all {
		group, expires := host.GroupName(k.GID), ""
		if len(k.Groups) > 1 {
			group += fmt.Sprintf(" and %d more", len(k.Groups)-1)
		}
		if k.Expires != nil {
			expires = k.Expires.Local().Format(time.DateTime)
		}
		t.AppendRow([]any{k.Access, host.UserName(k.UID), group, fmt.Sprintf("%03o", k.Umask), k.Job, k.Created.Local().Format(time.DateTime), expires, cli.Name(k.Comment)})
	}
	t.Render()
}

func newKeyRevoke(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "revoke ACCESS_KEY...", Short: "End keys",
		Long:    fmt.Sprintf("End keys. After %v no gateway takes a new request that is signed with one of them, nor a presigned URL.", keys.CacheTime),
		Example: "  rfs-s3 key revoke RFS7Q2MZK4WXHD3TB6YA",
		Args:    cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			return o.withKeys(c.Context(), func(ring *keys.Ring) (failed error) {
				for _, access := range args {
					err := ring.Revoke(c.Context(), access)
					if errors.Is(err, rfs.ErrNotFound) {
						err = cli.WithCode(fmt.Errorf("there is no key %q: `rfs-s3 key ls` lists them", access), cli.ExitNotFound)
					}
					failed = errors.Join(failed, err)
				}
				return failed
			})
		},
	}
}
