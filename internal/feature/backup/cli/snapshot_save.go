package cli

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/activity"
	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/disk/durable"
	"github.com/kvd-io/kvd/internal/disk/scratch"
	backupclient "github.com/kvd-io/kvd/internal/feature/backup/client"
	migratecli "github.com/kvd-io/kvd/internal/feature/migrate/cli"
	"github.com/kvd-io/kvd/internal/store/crossshard"
)

// save reimplements etcdctl's `snapshot save` with a progress line, endpoint selection, and
// rotation of the snapshots in a directory. Its standard output is the same as etcdctl's.
func save(cmd *cobra.Command, global *command.GlobalFlags) {
	keep := 0
	cmd.Use = "save <filename or directory>"
	cmd.Long = `Saves a snapshot of the whole store to a file. A snapshot of the host cluster holds no tenants, and the command warns if there are any. With several endpoints, the command prefers a healthy, up-to-date follower and prints its choice.

If the path is a directory, the file is named after the current time. With --keep N, the command then deletes all but the newest N snapshots that it has saved there. It never deletes other files. With --tenant, the name includes the tenant, and only that tenant's snapshots count. Otherwise, give each cluster its own directory.`
	cmd.Flags().IntVar(&keep, "keep", 0, "number of snapshots to keep in the directory; 0 keeps all")
	cmd.Run = nil
	cmd.Args = exactlyOneFile
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cmd.SilenceUsage = true
		target, err := newSaveTarget(args[0], keep, cmd.Flags().Changed("keep"))
		if err != nil {
			return exitcode.Wrap(cobrautl.ExitBadArgs, err)
		}
		target.tenant = string(cli.SelectedCluster(cmd))
		client, err := connectToBest(cmd, global)
		if err != nil {
			return err
		}
		defer client.Close()
		incomplete := migratecli.IncompleteCopyNote(cmd.Context(), client)
		stream, err := etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Snapshot(cmd.Context(), &etcdserverpb.SnapshotRequest{})
		if err != nil {
			return explainSave(err)
		}
		path, version, err := receive(stream, target, activity.From(cmd.Context()))
		if err != nil {
			return explainSave(err)
		}
		if incomplete != "" {
			output.Note(cmd.ErrOrStderr(), incomplete)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "Snapshot saved at %s\n", path)
		if err == nil && version != "" {
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "Server version %s\n", version)
		}
		if warning := snapshotWarning(version); warning != "" {
			fmt.Fprint(cmd.ErrOrStderr(), "Warning: ", warning, "\n", describeGaps(crossshard.ParseGaps(stream.Trailer())))
		}
		backupclient.WarnSnapshotOmitsTenants(cmd.Context(), client.ActiveConnection(), output.LinePrinter(cmd.ErrOrStderr()))
		if err == nil && target.keep > 0 {
			err = removeOlder(path, target.keep, cmd.ErrOrStderr())
		}
		return err
	}
}

// explainSave converts a gRPC status or a full disk to a readable error.
func explainSave(err error) error {
	if scratch.IsFull(err) {
		return fmt.Errorf("%w. Save to a larger disk, or use the continuous backup, which is compressed: kvctl backup start", err)
	}
	if s, ok := status.FromError(err); ok {
		return exitcode.Wrap(cobrautl.ExitError, errors.New(s.Message()))
	}
	return err
}

// receive downloads a snapshot to a temporary file next to the target. It renames the file once it
// is complete, verified and synced.
func receive(stream grpc.ServerStreamingClient[etcdserverpb.SnapshotResponse], target saveTarget, tracker *activity.Tracker) (path, version string, err error) {
	f, err := target.create()
	if err != nil {
		return "", "", fmt.Errorf("could not open %s: %w", target.path, err)
	}
	part := f.Name()
	tracker.SetOutcome("The download has stopped, and no snapshot was saved. If " + part + " remains, delete it.")
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(part))
		}
	}()
	version, sum, err := download(stream, f, tracker)
	if err == nil {
		tracker.Phase("Syncing the file")
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return "", "", err
	}
	path = target.name(time.Now(), sum)
	tracker.SetOutcome("The snapshot was downloaded, but may not have been saved as " + path + ". Run the command again.")
	if err := os.Rename(part, path); err != nil {
		return "", "", fmt.Errorf("could not rename %s to %s: %w", part, path, err)
	}
	return path, version, durable.SyncDir(filepath.Dir(path))
}

// download copies the stream, verifies it against its trailing checksum, and returns the checksum.
func download(
	stream grpc.ServerStreamingClient[etcdserverpb.SnapshotResponse], w *os.File, tracker *activity.Tracker,
) (version string, checksum []byte, err error) {
	sum := sha256.New()
	// The last chunk of the stream is the checksum, but a chunk is known to be the last only when
	// the stream ends. So each chunk is added to the hash only after the next one has arrived.
	var last []byte
	got, checked := int64(0), false
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return "", nil, err
		}
		version = m.Version
		// While the member sends single bytes as keep-alives, the remaining size is an estimate.
		if !checked && len(m.Blob) > 1 {
			checked = true
			if err := scratch.Dir(filepath.Dir(w.Name())).Allow(int64(m.RemainingBytes)); err != nil {
				return "", nil, err
			}
		}
		if _, err := w.Write(m.Blob); err != nil {
			return "", nil, fmt.Errorf("write snapshot: %w", err)
		}
		// Writing to a hash cannot fail.
		_, _ = sum.Write(last)
		last = m.Blob
		got += int64(len(m.Blob))
		if checked {
			tracker.Bytes("Downloading", got, got+int64(m.RemainingBytes))
		}
	}
	if len(last) != sha256.Size || string(sum.Sum(nil)) != string(last) {
		return "", nil, errors.New("the downloaded snapshot is corrupt or truncated: its checksum does not match")
	}
	return version, last, nil
}
