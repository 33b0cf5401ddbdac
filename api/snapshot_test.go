package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// While the snapshot is being built, the client gets at least one byte per minute, for up to 12
// hours. In the end it has received exactly the file.
func TestSnapshotStreamSendsKeepAliveBytesWhileFileIsBuilt(t *testing.T) {
	page := etcdfile.FirstPage()
	file := append(bytes.Clone(page), bytes.Repeat([]byte("rows"), snapshotChunk)...)
	for _, took := range []time.Duration{0, time.Millisecond, time.Minute, 12 * time.Hour, 100 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			var got []byte
			var first, silence time.Duration
			last := began
			w := &snapshotWriter{version: "3.7.0", left: 1 << 30, sum: sha256.New(), send: func(r *pb.SnapshotResponse) error {
				if got == nil {
					first = time.Since(began)
				}
				silence, last = max(silence, time.Since(last)), time.Now()
				require.NotEmpty(t, r.Blob)
				require.Equal(t, "3.7.0", r.Version)
				got = append(got, r.Blob...)
				if len(got) < len(file) {
					require.NotZero(t, r.RemainingBytes, "a client may take this for the end")
				}
				return nil
			}}
			ctx, cancel := context.WithTimeout(t.Context(), took)
			defer cancel()
			require.NoError(t, w.trickle(ctx, page))
			require.Equal(t, took, time.Since(began))
			w.left = int64(len(file))
			_, err := w.Write(file)
			require.NoError(t, err)
			require.NoError(t, w.flush())
			require.Zero(t, w.left)
			require.True(t, bytes.Equal(file, got))
			sum := sha256.Sum256(file)
			require.Equal(t, sum[:], w.sum.Sum(nil))
			require.Zero(t, first)
			if took <= 30*time.Minute {
				require.LessOrEqual(t, silence, trickleEvery)
			} else if took <= 12*time.Hour {
				require.Less(t, silence, time.Minute)
			}
		})
	}
}

// A client that disconnects is noticed while the snapshot file is still being built.
func TestSnapshotKeepAliveStopsWhenClientDisconnects(t *testing.T) {
	gone := errors.New("gone")
	w := &snapshotWriter{sum: sha256.New(), send: func(*pb.SnapshotResponse) error { return gone }}
	require.ErrorIs(t, w.trickle(t.Context(), etcdfile.FirstPage()), gone)
}
