package backupcmd

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/migratecmd"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
)

const saveHelp = `Saves a snapshot of the whole store. With several endpoints, the command prefers a healthy, up-to-date follower and prints its choice.

If the path is a directory, the command saves the host cluster and each tenant to a file of its own. The names contain the time, the cluster ID, the incarnation ID and the tenant. With --keep N, the command then deletes all but the N snapshots with the highest revisions, for each cluster and tenant that it has saved. It never deletes other files, such as those of another cluster or from before a restore.

If the result is incomplete, the command keeps the files, deletes nothing and exits with 1. That includes saving a cluster with tenants to a single file.`

// save reimplements etcdctl's `snapshot save` with a progress line, endpoint selection, tenants,
// and rotation of the snapshots in a directory. Its standard output is the same as etcdctl's.
func save(cmd *cobra.Command, global *command.GlobalFlags) {
	s, keep := &saver{cmd: cmd}, 0
	cmd.Use, cmd.Long = "save <filename or directory>", saveHelp
	f := cmd.Flags()
	f.IntVar(&keep, "keep", 0, "number of snapshots to keep in the directory for each cluster and tenant; 0 keeps all")
	f.BoolVar(&s.tenants, "tenants", true, "also save every tenant, which requires a directory")
	f.BoolVar(&s.allowPartial, "allow-partial", false, "succeed although a snapshot is incomplete or a tenant cannot be saved")
	cmd.Run = nil
	cmd.Args = exactlyOneFile
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		cmd.SilenceUsage = true
		s.target, err = newSaveTarget(args[0], keep, f.Changed("keep"))
		if err != nil {
			return cli.WithExitCode(cobrautl.ExitBadArgs, err)
		}
		client, err := connectToBest(cmd, global)
		if err != nil {
			return err
		}
		defer client.Close()
		s.fleet = tenantclient.New(client.ActiveConnection(), max(global.CommandTimeOut, minQueryTimeout))
		return s.run(cmd.Context())
	}
}

// minQueryTimeout is the least time that a save allows for listing the tenants, and for identifying
// a cluster. Both wait for members that are down.
const minQueryTimeout = 30 * time.Second

// saver is one run of `snapshot save`.
type saver struct {
	cmd                   *cobra.Command
	fleet                 tenantclient.Fleet
	target                saveTarget
	tenants, allowPartial bool
	// superseding holds the new files that may replace older ones.
	superseding []savedFile
	// problems says why the result is incomplete.
	problems []string
}

func (s *saver) run(ctx context.Context) error {
	if err := s.saveCluster(ctx, s.fleet.Host, string(cli.SelectedCluster(s.cmd))); err != nil {
		return explainSave(err)
	}
	var failure error
	if s.tenants {
		failure = s.saveTenants(ctx)
	}
	if len(s.problems) > 0 && !s.allowPartial {
		failure = errors.Join(failure, fmt.Errorf("the saved data is incomplete:\n  %s\n"+
			"The files were kept, and no older snapshot was removed. To accept this result, add --allow-partial", strings.Join(s.problems, "\n  ")))
	}
	if failure != nil {
		return cli.WithExitCode(cobrautl.ExitError, failure)
	}
	for _, problem := range s.problems {
		output.Warnf(s.cmd, "%s", problem)
	}
	if s.target.keep == 0 {
		return nil
	}
	files, err := savedIn(s.target.path)
	if err != nil {
		return err
	}
	for _, latest := range s.superseding {
		err = errors.Join(err, rotate(ctx, files, latest, s.target.keep, s.cmd.ErrOrStderr()))
	}
	return err
}

// saveTenants saves the tenants one at a time. A tenant that fails does not stop the others.
func (s *saver) saveTenants(ctx context.Context) error {
	tenants, _, err := s.fleet.List(ctx)
	if err != nil && status.Code(err) != codes.Unimplemented { // etcd and tenants have no such list
		s.problems = append(s.problems, fmt.Sprintf("cannot list the tenants: %v", err))
	}
	if len(tenants) > 0 && !s.target.directory {
		return fmt.Errorf("%s holds only the host cluster, which also has %s. Save to a directory to include the tenants, or add --tenants=false",
			s.target.path, output.FormatCount(len(tenants), "tenant"))
	}
	for _, t := range tenants {
		name := t.Tenant.Name
		err := s.fleet.Enter(ctx, name, func(conn tenantclient.Conn) error { return s.saveCluster(ctx, conn, name) })
		if err != nil {
			s.problems = append(s.problems, fmt.Sprintf("cannot save tenant %s: %v", name, explainSave(err)))
		}
	}
	return ctx.Err()
}

// saveCluster saves one snapshot. It returns an error only if it has written no file.
func (s *saver) saveCluster(ctx context.Context, conn tenantclient.Conn, tenant string) error {
	var flaws []string
	file := savedFile{origin: origin{tenant: tenant}, path: s.target.path}
	if s.target.directory {
		if err := file.identify(ctx, conn, s.fleet.Timeout); err != nil {
			flaws = append(flaws, fmt.Sprintf("cannot identify the cluster: %v", tenantclient.Plain(err)))
		}
	}
	if note := migratecmd.IncompleteCopyNote(ctx, conn); note != "" {
		flaws = append(flaws, note)
	}
	stream, err := etcdserverpb.NewMaintenanceClient(conn).Snapshot(ctx, &etcdserverpb.SnapshotRequest{})
	if err != nil {
		return err
	}
	version, err := receive(stream, s.target, activity.From(ctx), func(version string, checksum []byte) string {
		if defect := describeDefect(version); defect != "" {
			flaws = append(flaws, defect)
		}
		if s.target.directory {
			file.saved, file.mark = time.Now(), hex.EncodeToString(checksum[:markBytes])
			file.partial = len(flaws) > 0 && !s.allowPartial
			file.path = filepath.Join(s.target.path, file.name())
		}
		return file.path
	})
	if err != nil {
		return err
	}
	for _, flaw := range flaws {
		s.problems = append(s.problems, file.path+": "+flaw)
	}
	fmt.Fprintf(s.cmd.OutOrStdout(), "Snapshot saved at %s\n", file.path)
	if version != "" {
		fmt.Fprintf(s.cmd.OutOrStdout(), "Server version %s\n", version)
	}
	withoutQuorum := strings.HasSuffix(version, noQuorumSuffix)
	if withoutQuorum {
		fmt.Fprint(s.cmd.ErrOrStderr(), noQuorumWarning, describeGaps(crossshard.ParseGaps(stream.Trailer())))
	}
	// A snapshot without quorum may lack writes that older snapshots have.
	if file.cluster != 0 && (!withoutQuorum || s.allowPartial) {
		s.superseding = append(s.superseding, file)
	}
	return nil
}

// identify asks a cluster for its IDs. It also learns a tenant's name if kvctl has connected to the
// tenant's own URL.
func (o *origin) identify(ctx context.Context, conn tenantclient.Conn, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	now, err := kvdpb.NewShardAdminClient(conn).Status(ctx, &kvdpb.StatusRequest{})
	if status.Code(err) == codes.Unimplemented { // etcd
		member, err := etcdserverpb.NewMaintenanceClient(conn).Status(ctx, &etcdserverpb.StatusRequest{})
		o.cluster = member.GetHeader().GetClusterId()
		return err
	}
	if err != nil {
		return err
	}
	*o = origin{cluster: now.ClusterId, incarnation: now.Incarnation, tenant: cmp.Or(now.Tenant, o.tenant)}
	return nil
}

// explainSave converts a gRPC status or a full disk to a readable error.
func explainSave(err error) error {
	if diskutil.IsDiskFull(err) {
		return fmt.Errorf("%w. Save to a larger disk, or use the continuous backup, which is compressed: kvctl backup start", err)
	}
	if s, ok := status.FromError(err); ok {
		return cli.WithExitCode(cobrautl.ExitError, errors.New(s.Message()))
	}
	return err
}

// receive downloads a snapshot to a temporary file next to the target. It renames the file once it
// is complete, verified and synced, to the path that name returns.
func receive(
	stream grpc.ServerStreamingClient[etcdserverpb.SnapshotResponse], target saveTarget, tracker *activity.Tracker,
	name func(version string, checksum []byte) string,
) (version string, err error) {
	f, err := target.create()
	if err != nil {
		return "", fmt.Errorf("could not open %s: %w", target.path, err)
	}
	part := f.Name()
	tracker.SetOutcome("The download has stopped, and this snapshot was not saved. If " + part + " remains, delete it.")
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
		return "", err
	}
	path := name(version, sum)
	tracker.SetOutcome("The snapshot was downloaded, but may not have been saved as " + path + ". Run the command again.")
	if err := os.Rename(part, path); err != nil {
		return "", fmt.Errorf("could not rename %s to %s: %w", part, path, err)
	}
	return version, diskutil.SyncDir(filepath.Dir(path))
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
			if err := diskutil.ScratchDir(filepath.Dir(w.Name())).Allow(int64(m.RemainingBytes)); err != nil {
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

// saveTarget is a snapshot's destination: a file, or a directory in which kvctl generates a name.
type saveTarget struct {
	path      string
	directory bool
	// keep is how many snapshots stay in the directory, 0 for all.
	keep int
}

// newSaveTarget checks the target path before the download. The parameter limited is true if --keep
// is set. A path that does not exist is created as a directory if --keep is set or if the path ends
// with a separator.
func newSaveTarget(path string, keep int, limited bool) (saveTarget, error) {
	if limited && keep < 1 {
		return saveTarget{}, fmt.Errorf("--keep is %d: it must be at least 1", keep)
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) && (limited || strings.HasSuffix(path, string(filepath.Separator))) {
		if err := os.MkdirAll(path, 0o700); err != nil {
			return saveTarget{}, err
		}
		info, err = os.Stat(path)
	}
	directory := err == nil && info.IsDir()
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return saveTarget{}, err
	case limited && !directory:
		return saveTarget{}, fmt.Errorf("--keep requires a directory, but %s is not a directory", path)
	}
	return saveTarget{path: path, directory: directory, keep: keep}, nil
}

// create opens the temporary file for the download.
func (t saveTarget) create() (*os.File, error) {
	if t.directory {
		return os.CreateTemp(t.path, "snapshot-*.part")
	}
	return os.OpenFile(t.path+".part", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
}

const (
	// noQuorumSuffix ends the server's version string if a snapshot is saved without quorum.
	noQuorumSuffix  = "+one-member-without-majority"
	noQuorumWarning = "Warning: quorum is lost, and this snapshot may lack the latest writes. " +
		"Keep the data directories of all members. See docs/recovery.md.\n"
)

// describeDefect explains the defect that the server's version string reports, if any.
func describeDefect(version string) string {
	switch defect, revision := crossshard.ParseSnapshotDefect(version); defect {
	case crossshard.OmittedWrites:
		return fmt.Sprintf("it omits all writes after revision %d, because only a part of a later transaction has survived", revision)
	case crossshard.PartialTxn:
		return fmt.Sprintf("it contains only a part of a transaction after revision %d", revision)
	case crossshard.UncheckedTxns:
		return fmt.Sprintf("it may contain only a part of a transaction after revision %d, because the members cannot check older transactions", revision)
	}
	return ""
}

// describeGaps lists the key ranges in which a snapshot may lack writes. gaps is nil if a proxy
// has dropped the response's trailer.
func describeGaps(gaps *kvdpb.SnapshotGaps) string {
	if gaps == nil {
		return ""
	}
	var text strings.Builder
	fmt.Fprintf(&text, "Shards that may lack acknowledged writes: %d of %d\n", gaps.Total, gaps.Shards)
	for _, g := range gaps.Gaps {
		fmt.Fprintf(&text, "  shard %d, %s to %s: writes after revision %d\n",
			g.Shard, showBound(g.Keys.GetStart(), "start"), showBound(g.Keys.GetEnd(), "end"), g.Revision)
	}
	if more := int(gaps.Total) - len(gaps.Gaps); more > 0 {
		fmt.Fprintf(&text, "  and %d more, which the member's log lists\n", more)
	}
	if r := gaps.Reverted; r.GetCount() > 0 {
		fmt.Fprintf(&text, "Keys that have their earlier values, because only a part of their transaction has survived: %d\n%s",
			r.Count, output.RevertedKeys(r))
	}
	return text.String()
}

// showBound formats an encoded key that bounds a shard. open names a missing bound.
func showBound(encoded []byte, open string) string {
	if key, user := keyspace.UserKey(encoded); user {
		return output.FormatBound(key, false, open)
	}
	name, internal := keyspace.InternalName(encoded)
	return output.FormatBound(name, internal, open)
}
