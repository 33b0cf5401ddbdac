package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/bgentry/speakeasy"
	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/seal"
	backuptarget "github.com/kvd-io/kvd/backup/archive/target"
	backupclient "github.com/kvd-io/kvd/internal/feature/backup/client"
)

// backupFlags holds the flags of the commands that read a backup.
type backupFlags struct {
	// line is the backup timeline to read (--line). identities are the files with the private keys
	// that decrypt the backup (--identity).
	line       string
	identities []string
	// lostState decides whether to continue if changes to users, roles, leases or settings cannot
	// be read. See backupclient.Selection.LostState.
	lostState func(error) error
	// intoTenant is set by commands that write to the selected tenant. They may read another
	// cluster's backup, such as the one from before the tenant was renamed.
	intoTenant bool
}

func (f *backupFlags) add(set *pflag.FlagSet) {
	set.StringVar(&f.line, "line", "", "the timeline to read, if the target holds several")
	set.StringArrayVar(&f.identities, "identity", nil, "a file with an age or SSH private key that decrypts the backup; repeatable")
}

// askPassphrase prompts on the terminal for the passphrase of a private key file.
func askPassphrase(path string) ([]byte, error) {
	if !terminal(os.Stdin) {
		return nil, errors.New("cannot ask for the passphrase: standard input is not a terminal")
	}
	answer, err := speakeasy.Ask("Passphrase of " + path + ": ")
	return []byte(answer), err
}

// allowLostState adds the flag --allow-lost-state. The flag lets a restore skip a corrupt or
// missing backup file, provided that the file holds only changes to users, roles, leases or
// settings.
func (f *backupFlags) allowLostState(cmd *cobra.Command) {
	allowed := cmd.Flags().Bool("allow-lost-state", false,
		"continue if changes to users, roles, leases or settings are in a corrupt or missing file; keys are never left out")
	f.lostState = func(err error) error {
		if !*allowed {
			return fmt.Errorf("%w. To continue without its changes to users, roles, leases and settings, add --allow-lost-state", err)
		}
		printer(cmd.ErrOrStderr())("Warning: %v. Check users, roles and settings. Keys whose lease was lost expire 5 seconds after the restore.", err)
		return nil
	}
}

// printer returns a function that prints lines, and is safe for concurrent use.
func printer(w io.Writer) backupclient.Printer {
	var mu sync.Mutex
	return func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(w, oneLine(fmt.Sprintf(format, args...)))
	}
}

// open opens the backup at a URL and selects the timelines of one cluster.
func (f *backupFlags) open(ctx context.Context, url string, s backupclient.Selection, notes io.Writer) (*backupclient.Backup, error) {
	where, err := backuptarget.Parse(url)
	if err != nil {
		return nil, &codedError{cobrautl.ExitBadArgs, err}
	}
	if s.Keys, err = seal.ReadIdentities(f.identities, askPassphrase); err != nil {
		return nil, &codedError{cobrautl.ExitBadArgs, fmt.Errorf("--identity: %w", err)}
	}
	s.Line, s.LostState, s.Note = f.line, f.lostState, printer(notes)
	b, err := backupclient.Open(ctx, where, s)
	if errors.Is(err, backupclient.ErrAmbiguous) {
		return nil, &codedError{cobrautl.ExitBadArgs, err}
	}
	return b, err
}

// openFor opens the backup of the named tenant, or of the cluster itself if name is empty. The URL
// may point to the host cluster's backup, which includes its tenants. In that case, openFor selects
// the tenant that had this name at the given time.
func (f *backupFlags) openFor(ctx context.Context, url, name string, at time.Time, notes io.Writer) (*backupclient.Backup, *backupclient.Tenant, error) {
	b, err := f.open(ctx, url, backupclient.Selection{}, notes)
	if err != nil {
		return nil, nil, err
	}
	t, err := f.findTenant(ctx, b, name, at, notes)
	if t == nil {
		return b, nil, err
	}
	printer(notes)("Reading tenant %s from %s.", name, t.Where)
	return &t.Backup, t, nil
}

// findTenant returns the named tenant's part of the host cluster's backup b. It returns nil if b
// itself is to be read, because name is empty or b is a tenant's backup.
func (f *backupFlags) findTenant(ctx context.Context, b *backupclient.Backup, name string, at time.Time, notes io.Writer) (*backupclient.Tenant, error) {
	if name == "" {
		return nil, nil
	}
	if _, _, included := b.AsTenant(); !included {
		if t, err := b.Named(ctx, name, at); t != nil || err != nil {
			return t, err
		}
	}
	err := b.CheckOwner(ctx, name, at)
	if errors.Is(err, backupclient.ErrOtherOwner) && !f.intoTenant {
		return nil, &codedError{cobrautl.ExitBadArgs, fmt.Errorf("%w. To read it anyway, run the command with no tenant selected", err)}
	}
	if err != nil {
		printer(notes)("Warning: %v.", err)
	}
	return nil, nil
}

// resolve opens a backup like openFor, and finds the revision to restore for the time or revision
// in p.
func (f *backupFlags) resolve(ctx context.Context, url, name string, p archive.Point, notes io.Writer) (*backupclient.Backup, archive.Wanted, error) {
	b, t, err := f.openFor(ctx, url, name, p.Time, notes)
	if err != nil {
		return nil, archive.Wanted{}, err
	}
	var wanted archive.Wanted
	warning := ""
	if t != nil {
		wanted, warning, err = t.Resolve(ctx, p)
	} else {
		wanted, err = b.Resolve(ctx, p)
	}
	switch {
	case err != nil && t != nil && len(t.Lines) > 1:
		err = fmt.Errorf("%w\nTo choose a timeline of the tenant, use its URL: %s", err, b.Where)
	case err != nil:
		err = fmt.Errorf("%w%s", err, b.Namesakes(ctx))
	case warning != "":
		printer(notes)("Warning: tenant %s: %s.", name, warning)
	}
	return b, wanted, err
}

// tempDir returns a writable directory for temporary files. It tries several, because containers
// often have no /tmp.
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
With --tenant and the URL of the host cluster's backup, it restores the tenant that had the name at that time.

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
			b, wanted, err := from.resolve(ctx, args[0], string(clusterOf(cmd)), archive.Point{Time: moment, Revision: revision}, cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			if note := b.SuccessorNote(wanted.Catalog); note != "" {
				printer(cmd.ErrOrStderr())("%s", note)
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
			if host, name, ok := b.AsTenant(); ok {
				printer(cmd.ErrOrStderr())("The file does not hold the tenant's client CA, port, limits or settings. "+
					"To bring a deleted tenant back with them, run this with no tenant selected: kvctl backup rebuild %s --only %s", shellWord(host), name)
			} else {
				if b.HasTenants(ctx) {
					fmt.Fprintln(cmd.ErrOrStderr(), "The file holds the host cluster's own data. For a tenant's data, add --tenant NAME.")
				}
				fmt.Fprintln(cmd.ErrOrStderr(), "A cluster created from this file has no settings, tenants or backup until you run: kvctl backup rebuild")
			}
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
	from.allowLostState(restore)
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
