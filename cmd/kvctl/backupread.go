package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/bgentry/speakeasy"
	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/seal"
	"github.com/kvd-io/kvd/backup/archive/store"
	backuptarget "github.com/kvd-io/kvd/backup/archive/target"
)

// backupPlace is a backup that has been opened for reading.
type backupPlace struct {
	archive.Place
	where backuptarget.Target
	// lines are the timelines of one cluster, newest first.
	lines []*archive.Catalog
}

// backupFlags say how to read a backup.
type backupFlags struct {
	// cluster is the backup id whose timelines are read, or 0.
	cluster uint64
	// current is the timeline that the live cluster writes, if known.
	current string
	// line is the timeline to read, identities are files of private keys.
	line       string
	identities []string
}

func (f *backupFlags) add(flags *pflag.FlagSet) {
	flags.StringVar(&f.line, "line", "", "the timeline to read, if the target holds several")
	flags.StringArrayVar(&f.identities, "identity", nil, "a file with an age or SSH private key that decrypts the backup; repeatable")
}

// askPassphrase asks a person for the passphrase of a key.
func askPassphrase(path string) ([]byte, error) {
	if !terminal(os.Stdin) {
		return nil, errors.New("cannot ask for the passphrase: standard input is not a terminal")
	}
	answer, err := speakeasy.Ask("Passphrase of " + path + ": ")
	return []byte(answer), err
}

// openBackup opens the backup at a URL and selects the timelines of one cluster.
func openBackup(ctx context.Context, url string, f backupFlags) (*backupPlace, error) {
	where, err := backuptarget.Parse(url)
	if err != nil {
		return nil, &codedError{cobrautl.ExitBadArgs, err}
	}
	keys, err := seal.ReadIdentities(f.identities, askPassphrase)
	if err != nil {
		return nil, &codedError{cobrautl.ExitBadArgs, fmt.Errorf("--identity: %w", err)}
	}
	return openBackupAt(ctx, where, keys, f)
}

var errNoBackup = errors.New("there is no backup")

func openBackupAt(ctx context.Context, where backuptarget.Target, keys *seal.Identities, f backupFlags) (*backupPlace, error) {
	s, err := store.Open(ctx, where)
	if err != nil {
		return nil, err
	}
	lines, err := f.list(ctx, s)
	if err != nil {
		return nil, err
	}
	switch {
	case len(lines) == 0 && f.line != "":
		return nil, fmt.Errorf("there is no timeline %q in %s", f.line, where)
	case len(lines) == 0:
		return nil, fmt.Errorf("%w in %s", errNoBackup, where)
	case lines[0].Line.Cluster != lines[len(lines)-1].Line.Cluster:
		return nil, &codedError{cobrautl.ExitBadArgs,
			fmt.Errorf("several clusters have their backup in %s. Choose one:%s", where, archive.DescribeLines(lines))}
	}
	slices.Reverse(lines)
	return &backupPlace{archive.Place{Store: s, Keys: keys}, where, lines}, nil
}

// list lists the timelines that the flags select.
func (f *backupFlags) list(ctx context.Context, s store.Store) ([]*archive.Catalog, error) {
	switch {
	case f.line != "":
		return archive.LinesNamed(ctx, s, f.line)
	case f.cluster != 0:
		return archive.LinesOf(ctx, s, f.cluster)
	}
	lines, err := archive.Lines(ctx, s)
	if errors.Is(err, os.ErrPermission) {
		err = fmt.Errorf("%w. Fix its permissions, or choose another timeline with --line", err)
	}
	return lines, err
}

// tempDir returns a directory for temporary files. Containers often have no /tmp, so it tries
// others as well.
func tempDir() string {
	for _, dir := range []string{os.TempDir(), "/var/tmp", ".", "/dev/shm"} {
		if probe, err := os.MkdirTemp(dir, "kvctl-"); err == nil && os.Remove(probe) == nil {
			return dir
		}
	}
	return os.TempDir()
}

// untilInterrupted returns a context that Ctrl-C cancels, so that a command can clean up.
func untilInterrupted(cmd *cobra.Command) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
}

func newBackupRestoreCommand() *cobra.Command {
	var at, prefix, output string
	var from backupFlags
	var revision int64
	restore := &cobra.Command{
		Use:   "restore <url> -o <filename>",
		Short: "Writes the state at a point in time to a snapshot file",
		Long: `Writes the keys, leases, users and roles of a point in time to a snapshot file. Use "kvctl snapshot restore" to create a kvd
cluster from the file, or etcdutl to create an etcd cluster. Without --at or --rev, the newest stored state is restored.

kvctl reads the backup directly, so no cluster needs to be running. For S3 it needs credentials that can read the bucket.

` + momentHelp,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			switch {
			case output == "":
				return &codedError{cobrautl.ExitBadArgs, errors.New("name the file to write with -o")}
			case at != "" && cmd.Flags().Changed("rev"):
				return &codedError{cobrautl.ExitBadArgs, errors.New("--at and --rev cannot be combined: give one")}
			case cmd.Flags().Changed("rev") && revision < 1:
				return &codedError{cobrautl.ExitBadArgs, fmt.Errorf("--rev %d is not a valid revision", revision)}
			}
			moment, err := readOneTime(at, time.Now())
			if err != nil {
				return &codedError{cobrautl.ExitBadArgs, err}
			}
			ctx, stop := untilInterrupted(cmd)
			defer stop()
			b, err := openBackup(ctx, args[0], from)
			if err != nil {
				return err
			}
			wanted, err := archive.Resolve(ctx, b.Place, b.lines, archive.Point{Time: moment, Revision: revision})
			if err != nil {
				return err
			}
			if !moment.IsZero() {
				fmt.Fprintf(cmd.ErrOrStderr(), "At %s revision %d was current.\n", showTime(moment), wanted.Revision)
			}
			wanted.Prefix = []byte(prefix)
			done, err := archive.Restore(ctx, archive.Restoring{Wanted: wanted, Output: output})
			if err != nil {
				return err
			}
			for line := range strings.Lines(done.Warnings) {
				fmt.Fprintf(cmd.ErrOrStderr(), "Warning: %s\n", oneLine(strings.TrimSpace(line)))
			}
			fmt.Fprintln(cmd.ErrOrStderr(), "A cluster created from this file has no settings, tenants or backup until you run: kvctl backup rebuild")
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "Wrote the state at revision %d to %s (%s)\n", done.Revision, output, humanize.Bytes(uint64(done.Bytes)))
			return err
		},
	}
	f := restore.Flags()
	f.StringVar(&at, "at", "", "the point in time to restore")
	f.Int64Var(&revision, "rev", 0, "the revision to restore")
	f.StringVar(&prefix, "prefix", "", "restore only the keys with this prefix")
	f.StringVarP(&output, "output", "o", "", "the snapshot file to write")
	from.add(f)
	return restore
}

// readOneTime parses a time that must be unambiguous. Empty text gives the zero time.
func readOneTime(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	found, err := readTime(text, now)
	if err != nil {
		return time.Time{}, err
	}
	if len(found) > 1 {
		return time.Time{}, fmt.Errorf("%w because clocks were set back. Choose %s or %s",
			errAmbiguousTime, found[0].Format(time.RFC3339), found[1].Format(time.RFC3339))
	}
	return found[0], nil
}
