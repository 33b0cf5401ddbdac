package provision

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// RestoreBump is more revisions than a tenant writes during a restore, and more than it had if
	// its revision is unknown.
	RestoreBump = 1_000_000_000
	// chunkBytes is the upload's chunk size, small enough for any member's message size limit.
	chunkBytes = 256 << 10
)

// Upload restores a tenant from a snapshot file, and waits without a timeout. If the request bumps
// the revision, which compacts all history, the history is left out of the upload: it would count
// against the tenant's quota. tempDir is for that copy.
func Upload(ctx context.Context, admin kvdpb.TenantAdminClient, m *kvdpb.TenantRestoreRequest, path, tempDir string) (*kvdpb.TenantResponse, error) {
	if m.BumpRevision > 0 {
		if dir, err := os.MkdirTemp(tempDir, "kvctl-"); err == nil {
			defer os.RemoveAll(dir)
			// Without space for the copy, the original will do. The members report a corrupt file.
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
	// If Send fails, the stream's result has the error.
	for chunk := make([]byte, chunkBytes); stream.Send(m) == nil; {
		n, err := file.Read(chunk)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("read the snapshot: %w", err)
		}
		m = &kvdpb.TenantRestoreRequest{Data: chunk[:n]}
	}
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
	if !skipHashCheck { // the copy gets a checksum of its own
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
	defer func() { _, _ = w.Close(), os.Remove(to+".part") }() // it has been copied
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
