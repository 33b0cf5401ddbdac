package archive

import (
	"bytes"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// compressedBase is like base, but uses the compressed format, with three shards and tiny sections.
func (m *model) compressedBase(t *testing.T, s store.Store, line Timeline, compact, rev int64) []byte {
	t.Helper()
	var rows []int
	for i, c := range slices.Backward(m.changes) {
		if c.Revision <= rev && (c.Revision > compact || m.states[compact][string(c.Key)] == c) {
			rows = append(rows, i)
		}
	}
	slices.SortStableFunc(rows, func(a, b int) int { return bytes.Compare(m.changes[a].Key, m.changes[b].Key) })
	var out bytes.Buffer
	w, err := NewBaseWriter(&out, m.to)
	require.NoError(t, err)
	w.sectionBytes = 100
	for _, i := range rows {
		c := m.changes[i]
		sub := i - slices.IndexFunc(m.changes, func(first *kvdpb.ArchiveChange) bool { return first.Revision == c.Revision })
		require.NoError(t, w.Row(uint64(c.Key[1]), etcdfile.Revision{Main: c.Revision, Sub: int64(sub), Tombstone: c.Deleted},
			&etcdfile.KeyValue{Key: c.Key, Value: c.Value, Create: c.CreateRevision, Version: c.Version, Lease: c.Lease}))
	}
	require.NoError(t, w.Lease(etcdfile.Lease{ID: 2, TTL: 20}))
	size, err := w.Finish(rev, &etcdfile.Contents{CompactRevision: compact})
	require.NoError(t, err)
	b := Base{Revision: rev, Time: m.at(rev), Run: 7, Sealed: m.to != nil}
	require.True(t, size > 8192 && size%512 == 32, "every release reports %d bytes as truncated", size)
	require.NoError(t, s.Put(t.Context(), line.Prefix()+b.Name(), bytes.NewReader(out.Bytes()), size))
	return out.Bytes()
}

func modelOf(revisions int) *model {
	m, rng := newModel(), rand.New(rand.NewPCG(5, 1))
	for range revisions {
		m.write(rng)
	}
	return m
}

func TestBothBaseFormatsRestoreToTheSameFile(t *testing.T) {
	m, line, old, compressed := modelOf(60), Timeline{Cluster: cluster}, &storetest.Memory{}, &storetest.Memory{}
	m.base(t, old, line, 1, 50)
	m.compressedBase(t, compressed, line, 1, 50)
	var files [][]byte
	for _, s := range []store.Store{old, compressed} {
		out := filepath.Join(t.TempDir(), "out.db")
		_, err := Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: only(t, s), Revision: 50}, Output: out})
		require.NoError(t, err)
		content, err := os.ReadFile(out)
		require.NoError(t, err)
		files = append(files, content)
	}
	require.Equal(t, files[0], files[1])

	// This is how older releases open a base.
	_, err := openEtcdBase(t.Context(), Place{Store: compressed}, line, only(t, compressed).Bases[0], t.TempDir())
	require.ErrorAs(t, err, new(*FileError))
}

func TestCorruptOrTruncatedCompressedBaseIsReportedAndAvoided(t *testing.T) {
	for _, sealed := range []bool{false, true} {
		m, line, s := modelOf(12), Timeline{Cluster: cluster}, &storetest.Memory{}
		from := Place{Store: s}
		if sealed {
			m.to, from.Keys = newKeys(t)
		}
		intact, dir := m.compressedBase(t, s, line, 1, 10), t.TempDir()
		if _, err := Verify(t.Context(), Place{Store: s}, only(t, s), dir); sealed {
			require.ErrorIs(t, err, backuptarget.ErrNoKey)
		} else {
			require.NoError(t, err)
		}
		name := line.Prefix() + only(t, s).Bases[0].Name()
		spoil := func(at int) {
			flipped := bytes.Clone(intact)
			flipped[at] ^= 1
			for _, content := range [][]byte{intact[:at], flipped} {
				require.NoError(t, s.Put(t.Context(), name, bytes.NewReader(content), -1))
				_, err := Verify(t.Context(), from, only(t, s), dir)
				require.ErrorIs(t, err, ErrCorrupt, "byte %d of %d", at, len(content))
			}
		}
		for at := 0; at < len(intact); at += 13 {
			spoil(at)
		}
		spoil(len(baseHeader) + frameHeader)
		m.compressedBase(t, s, line, 1, 1)
		m.log(t, s, line, 2, 13, 1)
		out := filepath.Join(t.TempDir(), "out.db")
		done, err := Restore(t.Context(), Restoring{Wanted: Wanted{From: from, Catalog: only(t, s), Revision: 12}, Output: out})
		require.NoError(t, err)
		require.Contains(t, done.Warnings, name)
		requireState(t, m, 12, "", out)
	}
}

func TestRestoreFailsBeforeWritingAFileThatCannotFit(t *testing.T) {
	var out bytes.Buffer
	w, err := NewBaseWriter(&out, nil)
	require.NoError(t, err)
	require.NoError(t, w.Row(1, etcdfile.Revision{Main: 2}, &etcdfile.KeyValue{Key: []byte("k"), Create: 2, Version: 1}))
	w.section.Bytes = math.MaxInt64
	size, err := w.Finish(2, &etcdfile.Contents{})
	require.NoError(t, err)
	s, file := &storetest.Memory{}, filepath.Join(t.TempDir(), "out.db")
	require.NoError(t, s.Put(t.Context(), Timeline{}.Prefix()+Base{Revision: 2}.Name(), &out, size))
	_, err = Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: only(t, s), Revision: 2}, Output: file})
	require.ErrorIs(t, err, diskutil.ErrNoSpace)
	require.NoFileExists(t, file)
}
