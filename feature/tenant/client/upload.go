package client

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// RestoreBump is the amount by which a restore raises a tenant's revision above that of the
	// tenant being replaced. The old tenant must write fewer revisions during the restore.
	RestoreBump = backup.FixedBump
	// chunkBytes is the upload's chunk size, small enough for any member's message size limit.
	chunkBytes = 256 << 10
)

// Upload restores a tenant from the snapshot file at path, and waits for the result without a
// timeout. A request that bumps the revision also compacts all history. In that case Upload sends a
// copy of the file without history, because the history would count against the tenant's quota.
// That copy is written to tempDir.
func Upload(ctx context.Context, admin kvdpb.TenantAdminClient, m *kvdpb.TenantRestoreRequest, path, tempDir string) (*kvdpb.TenantResponse, error) {
	tracker := activity.From(ctx)
	defer tracker.Phase(tracker.State().Phase)
	tracker.Phase("Preparing the snapshot")
	if m.BumpRevision > 0 {
		if dir, err := os.MkdirTemp(tempDir, "kvctl-"); err == nil {
			defer os.RemoveAll(dir)
			// If the compacted copy cannot be made, for example for lack of disk space, upload the
			// original file. If that file is corrupt, the members report it.
			if compacted := filepath.Join(dir, "compacted.db"); compact(ctx, path, compacted, m.SkipHashCheck) == nil {
				path = compacted
			}
		}
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	m.FileBytes = uint64(info.Size())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := admin.Restore(ctx)
	if err != nil {
		return nil, err
	}
	tracker.Bytes("Uploading "+m.Name, 0, info.Size())
	// Ignore the error of Send, because CloseAndRecv returns the actual error.
	for chunk := make([]byte, chunkBytes); stream.Send(m) == nil; {
		n, err := file.Read(chunk)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("read the snapshot: %w", err)
		}
		tracker.Add(int64(n))
		m = &kvdpb.TenantRestoreRequest{Data: chunk[:n]}
	}
	tracker.Phase("Waiting for the members to load the snapshot")
	return stream.CloseAndRecv()
}

var errNoHistory = errors.New("the snapshot has no history")

// compact copies a snapshot with only the newest version of each key.
func compact(ctx context.Context, from, to string, skipHashCheck bool) error {
	r, err := etcdfile.Open(from)
	if err != nil {
		return err
	}
	defer r.Close()
	if !skipHashCheck { // verify the original now, because the copy gets a new checksum
		if err := r.VerifySum(ctx); err != nil {
			return err
		}
	}
	contents, err := r.Contents(ctx)
	if err != nil {
		return err
	}
	newest, rows := etcdfile.NewKeyMap[etcdfile.Revision](), 0
	if err := r.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		rows, contents.CompactRevision = rows+1, max(contents.CompactRevision, rev.Main)
		if rev.Tombstone || len(kv.Key) == 0 {
			newest.Delete(kv.Key)
		} else {
			newest.Set(kv.Key, rev)
		}
		return nil
	}); err != nil {
		return err
	}
	if rows == newest.Len() {
		return errNoHistory
	}
	w, err := etcdfile.Create(to + ".part")
	if err != nil {
		return err
	}
	defer func() { _, _ = w.Close(), os.Remove(to+".part") }() // the temporary file is no longer needed
	err = r.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if kept, ok := newest.Get(kv.Key); !ok || kept != rev {
			return nil
		}
		return w.Row(etcdfile.AppendRevision(nil, rev), etcdfile.AppendKeyValue(nil, kv))
	})
	if err := errors.Join(err, r.Leases(ctx, w.Lease), w.Finish(contents)); err != nil {
		return err
	}
	return writeWithSum(ctx, w, to)
}

func writeWithSum(ctx context.Context, w *etcdfile.Writer, path string) error {
	out, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	sum := sha256.New()
	if err = w.WriteTo(ctx, io.MultiWriter(out, sum)); err == nil {
		_, err = out.Write(sum.Sum(nil))
	}
	return errors.Join(err, out.Close())
}
