package healthcmd

import (
	"archive/zip"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/version"
)

// maxProfileSeconds limits --cpu-profile-seconds.
const maxProfileSeconds = 300

func newBundleCommand(global *command.GlobalFlags) *cobra.Command {
	b := &bundle{}
	cmd := &cobra.Command{
		Use:   "support-bundle [filename]",
		Short: "Saves diagnostic data from all members to a zip file",
		Long: `Saves diagnostic data to a zip file for a bug report: status, versions, members, settings, shards,
tenants, events, rate limits and slow requests. For each reachable member, it adds its own view of
the status, its flags and metrics, and with --enable-pprof its profiles. kvctl finds the other members
at their advertised client URLs. The default file name is kvd-support-TIME.zip.

The command works without quorum. SUMMARY.txt lists the data that could not be collected. The bundle
contains no values, passwords, tokens or private keys, and no key names unless you set
--include-key-names. It does contain addresses, paths, and the names of members, users and tenants.
It contains no logs.

Requires the root role if authentication is enabled.

Exit codes: 0 saved, 1 saved without the cluster status, 2 no endpoint responded.`,
		Args:    cobra.MaximumNArgs(1),
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			path := "kvd-support-" + time.Now().UTC().Format("20060102-150405") + ".zip"
			if len(args) > 0 {
				path = args[0]
			}
			if err := b.check(path); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			var err error
			if b.query, err = newStatusQuery(cmd, global); err != nil {
				return err
			}
			b.tenant = cli.Relayed(global)
			return b.save(cmd, path)
		},
	}
	cmd.Flags().BoolVar(&b.keyNames, "include-key-names", false, "include key names, such as shard boundaries and the keys of slow requests")
	cmd.Flags().IntVar(&b.profileSeconds, "cpu-profile-seconds", 5, "duration of each member's CPU profile; 0 omits it")
	return cmd
}

// bundle holds the files of a support bundle in memory, so that an interrupted command leaves
// nothing behind.
type bundle struct {
	query          *statusQuery
	keyNames       bool
	profileSeconds int
	// tenant is true if --tenant is set. The connection to a tenant then carries only gRPC, so the
	// members' HTTP endpoints cannot be collected.
	tenant bool

	mu    sync.Mutex
	files map[string][]byte
	// missing maps the name of each item that could not be collected to the reason.
	missing map[string]string
}

// check validates the arguments before any member is contacted.
func (b *bundle) check(path string) error {
	if b.profileSeconds < 0 || b.profileSeconds > maxProfileSeconds {
		return fmt.Errorf("--cpu-profile-seconds is %d: it must be between 0 and %d", b.profileSeconds, maxProfileSeconds)
	}
	if path == "" {
		return errors.New("the file name is empty")
	}
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s already exists: choose another file name", path)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return fmt.Errorf("cannot create %s: %w", path, err)
	}
	return nil
}

// add stores a file in the bundle or, if err is not nil, the reason why the file is missing.
func (b *bundle) add(name string, content []byte, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		b.missing[name] = b.redactText(output.OneLine(cli.ExplainError(err).Error()))
	} else {
		b.files[name] = content
	}
}

func (b *bundle) save(cmd *cobra.Command, path string) error {
	b.files, b.missing = map[string][]byte{}, map[string]string{}
	ctx, cancel := context.WithCancel(cmd.Context())
	defer cancel()
	if err := cli.ReachAny(ctx, b.query.Config, b.query.Timeout); err != nil {
		return err
	}
	if err := b.query.OneCluster(ctx); err != nil {
		return err
	}
	b.collect(ctx)
	var missing strings.Builder
	for _, name := range slices.Sorted(maps.Keys(b.missing)) {
		fmt.Fprintf(&missing, "Not collected: %s: %s\n", name, b.missing[name])
	}
	now := time.Now()
	b.files["SUMMARY.txt"] = fmt.Appendf(nil, "Time: %s\nkvctl version: %s\nKey names included: %t\n%s",
		now.UTC().Format(time.RFC3339), version.Version, b.keyNames, missing.String())
	content, err := zipFiles(b.files, now)
	if err == nil {
		err = diskutil.WriteAtomically(path, content)
	}
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	fmt.Fprint(cmd.ErrOrStderr(), missing.String())
	fmt.Fprintf(cmd.OutOrStdout(), "Support bundle saved at %s\n", path)
	if b.files["status.json"] == nil {
		return errors.New("the bundle lacks the cluster status: see the reasons above")
	}
	return nil
}

func zipFiles(files map[string][]byte, modified time.Time) ([]byte, error) {
	var out bytes.Buffer
	archive := zip.NewWriter(&out)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		w, err := archive.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: modified})
		if err != nil {
			return nil, err
		}
		if _, err := w.Write(files[name]); err != nil {
			return nil, err
		}
	}
	err := archive.Close()
	return out.Bytes(), err
}
