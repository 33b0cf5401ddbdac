package archive

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const cluster = 0xabc

// model is an in-memory key-value store that remembers its state at each revision. Tests compare
// restored data with it.
type model struct {
	changes []*kvdpb.ArchiveChange
	states  []map[string]*kvdpb.ArchiveChange
	began   time.Time
	// to holds the public keys for which files are encrypted, or nil for no encryption.
	to *backuptarget.Recipients
}

func newModel() *model {
	return &model{states: []map[string]*kvdpb.ArchiveChange{{}, {}}, began: time.Date(2026, 12, 1, 14, 0, 0, 0, time.UTC)}
}

func (m *model) revision() int64 { return int64(len(m.states)) - 1 }

// at returns the time of a revision. The model writes one revision per second.
func (m *model) at(rev int64) time.Time { return m.began.Add(time.Duration(rev) * time.Second) }

// write adds a revision that puts or deletes up to three random keys.
func (m *model) write(rng *rand.Rand) {
	rev := m.revision() + 1
	state := maps.Clone(m.states[rev-1])
	for _, i := range rng.Perm(20)[:1+rng.IntN(3)] {
		key := fmt.Sprintf("/%d/%02d", i%3, i)
		old := state[key]
		c := &kvdpb.ArchiveChange{Revision: rev, Key: []byte(key)}
		if old != nil && rng.IntN(3) == 0 {
			c.Deleted = true
			delete(state, key)
		} else {
			c.Value, c.CreateRevision, c.Version = fmt.Append(nil, rng.Uint64()), rev, 1
			if rng.IntN(4) == 0 {
				c.Lease = int64(1 + rng.IntN(3))
			}
			if old != nil {
				c.CreateRevision, c.Version = old.CreateRevision, old.Version+1
			}
			state[key] = c
		}
		m.changes = append(m.changes, c)
	}
	m.states = append(m.states, state)
}

// log stores a log file with the changes of the revisions [from, to].
func (m *model) log(t *testing.T, s store.Store, line Timeline, from, to int64, run uint32) Log {
	t.Helper()
	w, err := NewWriter(&kvdpb.ArchiveHead{ClusterId: line.Cluster, From: from, Run: uint64(run)}, m.to)
	require.NoError(t, err)
	for _, c := range m.changes {
		if c.Revision >= from && c.Revision <= to {
			require.NoError(t, w.Change(c))
		}
	}
	for rev := from; rev <= to; rev++ {
		require.NoError(t, w.PointInTime(&kvdpb.ArchiveMoment{Revision: rev, AtMs: m.at(rev).UnixMilli()}))
	}
	require.NoError(t, w.State(&kvdpb.ArchiveLeases{All: true, Granted: []*kvdpb.ArchiveLease{{Id: 1, Ttl: 60}, {Id: 9, Ttl: 90}}}, nil, nil))
	content, err := w.Finish(to)
	require.NoError(t, err)
	l := Log{From: from, To: to, Time: m.at(to), Run: run, Size: int64(len(content))}
	require.NoError(t, s.Put(t.Context(), line.Prefix()+l.Name(), bytes.NewReader(content), l.Size))
	return l
}

// base stores a base snapshot at revision rev, with the history since revision compact.
func (m *model) base(t *testing.T, s store.Store, line Timeline, compact, rev int64) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "db")
	w, err := etcdfile.Create(path)
	require.NoError(t, err)
	sub := etcdfile.Revision{}
	for _, c := range m.changes {
		if c.Revision > rev || (c.Revision <= compact && m.states[compact][string(c.Key)] != c) {
			continue
		}
		if c.Revision != sub.Main {
			sub = etcdfile.Revision{Main: c.Revision}
		} else {
			sub.Sub++
		}
		sub.Tombstone = c.Deleted
		kv := etcdfile.KeyValue{Key: c.Key}
		if !c.Deleted {
			kv = etcdfile.KeyValue{Key: c.Key, Value: c.Value, Create: c.CreateRevision, Mod: c.Revision, Version: c.Version, Lease: c.Lease}
		}
		require.NoError(t, w.Row(etcdfile.AppendRevision(nil, sub), etcdfile.AppendKeyValue(nil, &kv)))
	}
	require.NoError(t, w.Lease(etcdfile.Lease{ID: 2, TTL: 20}))
	require.NoError(t, w.Finish(&etcdfile.Contents{CompactRevision: compact, ClusterVersion: "3.7.0"}))
	var plain, out bytes.Buffer
	sum := sha256.New()
	require.NoError(t, w.WriteTo(t.Context(), io.MultiWriter(&plain, sum)))
	require.NoError(t, w.Close())
	plain.Write(sum.Sum(nil))
	if m.to != nil {
		sealed, err := m.to.Writer(&out)
		require.NoError(t, err)
		_, err = plain.WriteTo(sealed)
		require.NoError(t, errors.Join(err, sealed.Close()))
	} else {
		out = plain
	}
	b := Base{Revision: rev, Time: m.at(rev), Run: 7, Size: int64(out.Len()), Sealed: m.to != nil}
	require.NoError(t, s.Put(t.Context(), line.Prefix()+b.Name(), &out, b.Size))
}

// stateOf reads the state at the end of a snapshot file, and its leases.
func stateOf(t *testing.T, path string) (state map[string]*kvdpb.ArchiveChange, revision int64, leases map[int64]int64) {
	t.Helper()
	r, err := etcdfile.Open(path)
	require.NoError(t, err)
	defer r.Close()
	require.NoError(t, r.VerifySum(t.Context()))
	state, leases = map[string]*kvdpb.ArchiveChange{}, map[int64]int64{}
	require.NoError(t, r.Rows(t.Context(), func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		revision = rev.Main
		switch {
		case rev.Tombstone:
			delete(state, string(kv.Key))
		default:
			state[string(kv.Key)] = &kvdpb.ArchiveChange{Revision: rev.Main, Key: bytes.Clone(kv.Key), Value: bytes.Clone(kv.Value),
				CreateRevision: kv.Create, Version: kv.Version, Lease: kv.Lease}
		}
		return nil
	}))
	require.NoError(t, r.Leases(t.Context(), func(l etcdfile.Lease) error {
		leases[l.ID] = l.TTL
		return nil
	}))
	return state, revision, leases
}

func only(t *testing.T, s store.Store) *Catalog {
	t.Helper()
	lines, err := Timelines(t.Context(), s)
	require.NoError(t, err)
	require.Len(t, lines, 1)
	return lines[0]
}

func requireState(t *testing.T, m *model, rev int64, prefix, path string) {
	t.Helper()
	got, revision, leases := stateOf(t, path)
	want := map[string]*kvdpb.ArchiveChange{}
	for key, c := range m.states[rev] {
		if len(key) >= len(prefix) && key[:len(prefix)] == prefix {
			want[key] = c
		}
	}
	require.Equal(t, rev, revision, "the revision of the file")
	require.Len(t, got, len(want), "revision %d", rev)
	for key, c := range want {
		require.Equal(t, c.String(), got[key].String(), "%s at revision %d", key, rev)
		if c.Lease != 0 {
			require.NotZero(t, leases[c.Lease], "the lease of %s", key)
		}
	}
	entries, err := os.ReadDir(filepath.Dir(path))
	require.NoError(t, err)
	require.Len(t, entries, 1, "nothing is left beside the file")
}

// requirePast checks that ReadPast lists the model's keys in order, and can list them twice.
func requirePast(t *testing.T, m *model, w Wanted) {
	t.Helper()
	dir := t.TempDir()
	p, err := ReadPast(t.Context(), w, dir)
	require.NoError(t, err)
	var want []string
	for key := range m.states[w.Revision] {
		if strings.HasPrefix(key, string(w.Prefix)) {
			want = append(want, key)
		}
	}
	slices.Sort(want)
	for range 2 {
		var got []string
		for first := true; ; first = false {
			page, err := p.Page(first)
			require.NoError(t, err)
			if len(page) == 0 {
				break
			}
			for _, k := range page {
				got = append(got, string(k.Key))
				c := m.states[w.Revision][string(k.Key)]
				require.Equal(t, string(c.Value), string(k.Value))
				require.Equal(t, []int64{c.Revision, c.CreateRevision, c.Version, c.Lease}, []int64{k.ModRevision, k.CreateRevision, k.Version, k.Lease})
			}
		}
		require.Equal(t, want, got)
	}
	require.NoError(t, p.Close())
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, entries)
}
