package archive

import (
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/archive/storetest"
)

func TestRestoreHasExactlyTheVersionsThatACompactionKeeps(t *testing.T) {
	rng, ctx := rand.New(rand.NewPCG(1, 2)), t.Context()
	m, line := newModel(), Timeline{Cluster: cluster}
	for range 60 {
		m.write(rng)
	}
	const base = 30
	for _, compressed := range []bool{false, true} {
		s := &storetest.Memory{}
		if compressed {
			m.compressedBase(t, s, line, 10, base)
		} else {
			m.base(t, s, line, 10, base)
		}
		m.log(t, s, line, base+1, m.revision(), 1)
		w := Wanted{From: Place{Store: s}, Catalog: only(t, s), Revision: m.revision()}
		at, known := w.SourceCompaction(ctx)
		require.False(t, known, "older releases record no compaction")
		require.Equal(t, w.Revision, at)

		for w.CompactAt = 15; w.CompactAt < w.Revision; w.CompactAt += 5 {
			out := filepath.Join(t.TempDir(), "out.db")
			done, err := Restore(ctx, Restoring{Wanted: w, Output: out})
			require.NoError(t, err)
			requireState(t, m, w.Revision, "", out)
			var kept int64
			for _, c := range m.changes {
				if c.Revision >= w.CompactAt || m.states[w.CompactAt][string(c.Key)] == c {
					kept++
				}
			}
			require.Equal(t, []int64{w.CompactAt, kept}, []int64{done.Compacted, done.Versions})
		}
	}
}

func TestRestoreWithoutHistoryHasExactlyTheCurrentVersions(t *testing.T) {
	for seed := range uint64(8) {
		rng, ctx := rand.New(rand.NewPCG(seed, 2)), t.Context()
		m, line, s := newModel(), Timeline{Cluster: cluster}, &storetest.Memory{}
		for range 80 {
			m.write(rng)
		}
		const compacted, base = 10, 30
		if seed%2 == 0 {
			m.compressedBase(t, s, line, compacted, base)
		} else {
			m.base(t, s, line, compacted, base)
		}
		m.log(t, s, line, base+1, m.revision(), 1)
		w := Wanted{From: Place{Store: s}, Catalog: only(t, s), Revision: compacted + 1 + rng.Int64N(m.revision()-compacted)}

		out := filepath.Join(t.TempDir(), "out.db")
		w.CompactAt = w.Revision
		done, err := Restore(ctx, Restoring{Wanted: w, Output: out})
		require.NoError(t, err)
		require.Equal(t, w.Revision, done.Compacted)
		require.EqualValues(t, len(m.states[w.Revision]), done.Versions, "seed %d", seed)
		state, _, leases := stateOf(t, out)
		for key, c := range m.states[w.Revision] {
			require.Equal(t, c.String(), state[key].String(), "seed %d", seed)
			require.True(t, c.Lease == 0 || leases[c.Lease] > 0, "the lease of %s", key)
		}

		// The hash of every discarded revision can still be checked.
		ignore := func(etcdfile.Revision, *etcdfile.KeyValue) error { return nil }
		_, err = w.Replay(ctx, t.TempDir(), func(r *Replay) error {
			r, err := r.CompactedAt(ctx, w.Revision)
			require.NoError(t, err)
			for at := int64(compacted); at <= w.Revision; at++ {
				r.current.hashAt = at
				require.NoError(t, r.ReadBase(ctx, ignore))
				got, err := r.ReadLog(ctx, ignore)
				require.NoError(t, err)
				want := uint32(0)
				for _, c := range m.states[at] {
					want += stateSum(etcdfile.Revision{Main: c.Revision},
						&etcdfile.KeyValue{Key: c.Key, Value: c.Value, Create: c.CreateRevision, Version: c.Version, Lease: c.Lease})
				}
				require.Equal(t, want, got.DiscardedSum, "seed %d, revision %d", seed, at)
			}
			return nil
		})
		require.NoError(t, err)
	}
}
