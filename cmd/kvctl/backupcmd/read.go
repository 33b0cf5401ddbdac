package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/bgentry/speakeasy"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
)

// ReadFlags holds the flags of the commands that read a backup.
type ReadFlags struct {
	// Timeline is the backup timeline to read (--timeline). Identities are the files with the
	// private keys that decrypt the backup (--identity).
	Timeline   string
	Identities []string
	// lostState decides whether to continue if changes to users, roles, leases or settings cannot
	// be read. See client.Selection.LostState.
	lostState func(error) error
	// IntoTenant is set by commands that write to the selected tenant. They may read another
	// cluster's backup, such as the one from before the tenant was renamed.
	IntoTenant bool
}

// Add registers the flags.
func (f *ReadFlags) Add(set *pflag.FlagSet) {
	set.StringVar(&f.Timeline, "timeline", "", "the timeline to read, if the target holds several")
	set.StringArrayVar(&f.Identities, "identity", nil, "a file with an age or SSH private key that decrypts the backup; repeatable")
}

// askPassphrase prompts on the terminal for the passphrase of a private key file.
func askPassphrase(path string) ([]byte, error) {
	if !output.IsTerminal(os.Stdin) {
		return nil, errors.New("cannot ask for the passphrase: standard input is not a terminal")
	}
	defer output.PauseProgress()()
	answer, err := speakeasy.Ask("Passphrase of " + path + ": ")
	return []byte(answer), err
}

// allowLostState adds the flag --allow-lost-state. The flag lets a restore skip a corrupt or
// missing backup file, provided that the file holds only changes to users, roles, leases or
// settings.
func (f *ReadFlags) allowLostState(cmd *cobra.Command) {
	allowed := cmd.Flags().Bool("allow-lost-state", false,
		"continue if changes to users, roles, leases or settings are in a corrupt or missing file; keys are never left out")
	f.lostState = func(err error) error {
		if !*allowed {
			return fmt.Errorf("%w. To continue without its changes to users, roles, leases and settings, add --allow-lost-state", err)
		}
		output.LinePrinter(cmd.ErrOrStderr())(
			"Warning: %v. Check users, roles and settings. Keys whose lease was lost expire 5 seconds after the restore.", err)
		return nil
	}
}

// open opens the backup at a URL and selects the timelines of one cluster.
func (f *ReadFlags) open(ctx context.Context, url string, s backupclient.Selection, notes io.Writer) (*backupclient.Backup, error) {
	where, err := cli.ParseBackupTarget(url)
	if err != nil {
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, err)
	}
	if s.Keys, err = backuptarget.ReadIdentities(f.Identities, askPassphrase); err != nil {
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--identity: %w", err))
	}
	s.Timeline, s.LostState, s.Note = f.Timeline, f.lostState, output.LinePrinter(notes)
	b, err := backupclient.Open(ctx, where, s)
	if errors.Is(err, backupclient.ErrAmbiguous) {
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, err)
	}
	return b, err
}

// openFor opens the backup of the named tenant, or of the cluster itself if name is empty. The URL
// may point to the host cluster's backup, which includes its tenants. In that case, openFor selects
// the tenant that had this name at the given time.
func (f *ReadFlags) openFor(ctx context.Context, url, name string, at time.Time, notes io.Writer) (*backupclient.Backup, *backupclient.Tenant, error) {
	b, err := f.open(ctx, url, backupclient.Selection{}, notes)
	if err != nil {
		return nil, nil, err
	}
	t, err := f.findTenant(ctx, b, name, at, notes)
	if t == nil {
		return b, nil, err
	}
	output.LinePrinter(notes)("Reading tenant %s from %s.", name, t.Where)
	return &t.Backup, t, nil
}

// findTenant returns the named tenant's part of the host cluster's backup b. It returns nil if b
// itself is to be read, because name is empty or b is a tenant's backup.
func (f *ReadFlags) findTenant(ctx context.Context, b *backupclient.Backup, name string, at time.Time, notes io.Writer) (*backupclient.Tenant, error) {
	if name == "" {
		return nil, nil
	}
	if _, _, included := b.AsTenant(); !included {
		if t, err := b.Named(ctx, name, at); t != nil || err != nil {
			return t, err
		}
	}
	err := b.CheckOwner(ctx, name, at)
	if errors.Is(err, backupclient.ErrOtherOwner) && !f.IntoTenant {
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("%w. To read it anyway, run the command with no tenant selected", err))
	}
	if err != nil {
		output.LinePrinter(notes)("Warning: %v.", err)
	}
	return nil, nil
}

// Resolve opens a backup like openFor, and finds the revision to restore for the time or revision
// in p.
func (f *ReadFlags) Resolve(ctx context.Context, url, name string, p archive.Point, notes io.Writer) (*backupclient.Backup, archive.Wanted, error) {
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
	case err != nil && t != nil && len(t.Timelines) > 1:
		err = fmt.Errorf("%w\nTo choose a timeline of the tenant, use its URL: %s", err, b.Where)
	case err != nil:
		err = fmt.Errorf("%w%s", err, b.Namesakes(ctx))
	case warning != "":
		output.LinePrinter(notes)("Warning: tenant %s: %s.", name, warning)
	}
	return b, wanted, err
}
