package mvcc

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// passes copies a span's history from the right store to the left store as a merge does: in several
// passes, each from a new snapshot.
type passes struct {
	left, right *Store
	span        keyspace.Span
	// cut is the number of versions to stage per batch.
	cut     int
	begun   bool
	through int64
}

// part copies the right store's history to the left store, but is interrupted after the given
// number of versions.
func (p *passes) part(t require.TestingT, versions int) {
	through := p.through
	p.begun = p.send(t, versions) && p.begun
	p.through = through
}

// pass copies all of the right store's history that the left store has not staged yet.
func (p *passes) pass(t require.TestingT) {
	through := p.right.LastRevision()
	p.send(t, math.MaxInt)
	p.begun, p.through = true, through
}

// send stages up to the given number of the right store's versions in the left store. It returns
// true if it continued an earlier copy, and false if it started over.
func (p *passes) send(t require.TestingT, versions int) (wentOn bool) {
	ctx := context.Background()
	sn := p.right.NewSnapshot()
	defer sn.Close()
	compact, last := sn.CompactRevision(), sn.LastRevision()
	b := p.left.NewBatch()
	staged := 0
	stage := func(v *Version, newest bool, detach int64) {
		if versions--; versions < 0 {
			return
		}
		if staged == p.cut {
			require.NoError(t, b.Commit())
			b, staged = p.left.NewBatch(), 0
		}
		staged++
		b.StageVersion(v, newest, detach)
	}
	wentOn = p.begun && (compact <= p.through || last <= p.through)
	if wentOn {
		if last > p.through {
			leases, puts := map[string]int64{}, map[string]*Version{}
			_, err := sn.Events(ctx, p.span, p.through+1, last, 0, func(rev, sub int64, kv *mvccpb.KeyValue, tombstone bool) bool {
				detach, ok := leases[string(kv.Key)]
				if !ok {
					before, err := sn.GetAt(kv.Key, p.through)
					require.NoError(t, err)
					detach = before.GetLease()
				}
				leases[string(kv.Key)] = kv.Lease
				v := &Version{Key: kv.Key, Value: kv.Value, Revision: rev, Sub: sub, Create: kv.CreateRevision,
					Version: kv.Version, Lease: kv.Lease, Tombstone: tombstone}
				if put := puts[string(kv.Key)]; !tombstone {
					puts[string(kv.Key)] = v
				} else if put != nil && put.Revision == rev {
					v.Ended = &Put{Sub: put.Sub, Value: put.Value, Create: put.Create, Version: put.Version, Lease: put.Lease}
				}
				var err error
				v.Writer, err = sn.WriterAt(kv.Key, rev)
				require.NoError(t, err)
				stage(v, true, detach)
				return true
			})
			require.NoError(t, err)
		}
	} else {
		b.Stage(p.span, compact)
		var key []byte
		var whole Version
		newest := false
		require.NoError(t, sn.Versions(ctx, p.span, compact, max(last, compact), func(v *Version) error {
			if v.Passing {
				stage(v, false, 0)
				stage(&whole, newest, 0)
				return nil
			}
			newest = !bytes.Equal(v.Key, key)
			stage(v, newest, 0)
			key = append(key[:0], v.Key...)
			whole = *v
			whole.Key, whole.Value, whole.Writer = bytes.Clone(v.Key), bytes.Clone(v.Value), bytes.Clone(v.Writer)
			if v.Ended != nil {
				put := *v.Ended
				put.Value = bytes.Clone(put.Value)
				whole.Ended = &put
			}
			return nil
		}))
	}
	require.NoError(t, b.Commit())
	return wentOn
}

// absorb completes the merge: it makes the staged history part of the left store. The right store
// must not have changed since its history was last copied.
func (p *passes) absorb(t require.TestingT) {
	b := p.left.NewBatch()
	b.Absorb(p.span, p.right.CompactRevision(), p.right.LastRevision())
	require.NoError(t, b.Commit())
}

// absorb merges a span of the right store into the left store.
func absorb(t require.TestingT, left, right *Store, span keyspace.Span) {
	p := &passes{left: left, right: right, span: span, cut: 2}
	p.pass(t)
	p.absorb(t)
}

// Merge splits a span off into a second store and merges it back, with random operations on both
// stores between the passes. The result must match a store that was never split.
func (m *machine) Merge(t *rapid.T) {
	span := m.span(t)
	if span.Empty() {
		t.Skip("empty span")
	}
	dir := fmt.Sprintf("children/%d-%d", m.name, m.twin.drops)
	require.NoError(t, m.engine.Seed(dir, m.store, span, m.store.LastRevision(), nil))
	child, err := m.engine.Open(dir)
	require.NoError(t, err)
	b := m.store.NewBatch()
	b.DropSpan(span)
	require.NoError(t, b.Commit())
	m.twin.drops++
	p := &passes{right: child, span: span, cut: rapid.IntRange(1, 8).Draw(t, "cut")}
	for range rapid.IntRange(0, 4).Draw(t, "passes") {
		m.apart(t, child, span)
		p.left = m.store
		if p.begun && rapid.IntRange(0, 3).Draw(t, "unstage") == 0 {
			b := m.store.NewBatch()
			b.Unstage()
			require.NoError(t, b.Commit())
			p.begun = false
		}
		if rapid.IntRange(0, 4).Draw(t, "again") == 0 {
			p.begun = false
		}
		if rapid.IntRange(0, 2).Draw(t, "in part") == 0 {
			p.part(t, rapid.IntRange(0, 6).Draw(t, "versions"))
			continue
		}
		p.pass(t)
	}
	m.apart(t, child, span)
	p.left = m.store
	p.pass(t)
	m.twin.compact = max(m.store.CompactRevision(), child.CompactRevision())
	p.absorb(t)
	require.NoError(t, child.Close())
	m.twin.last, m.twin.drops = m.store.LastRevision(), int(m.store.state().drops)
	m.Check(t)
	m.Flush(t)
}

// apart runs random operations while the key space is split: on the main store, and on the child
// store that holds span.
func (m *machine) apart(t *rapid.T, child *Store, span keyspace.Span) {
	for range rapid.IntRange(0, 8).Draw(t, "steps") {
		s := rapid.SampledFrom([]*Store{m.store, child}).Draw(t, "store")
		switch rapid.IntRange(0, 8).Draw(t, "what") {
		case 0:
			_, err := s.Collect(context.Background(), CollectLimits{Rows: 3, Deletes: 3})
			require.NoError(t, err)
		case 1:
			if m.twin.last > 0 {
				b := s.NewBatch()
				b.SetCompactRevision(int64(rapid.IntRange(1, int(m.twin.last)).Draw(t, "compact")))
				require.NoError(t, b.Commit())
			}
		case 2:
			m.Refine(t)
		case 3:
			for _, rest := range []keyspace.Span{{Start: keyspace.Min(), End: span.Start}, {Start: span.End, End: keyspace.Max()}} {
				sn := m.store.NewSnapshot()
				n, err := sn.Count(context.Background(), rest, m.twin.last)
				sn.Close()
				require.NoError(t, err)
				require.Equal(t, int64(len(m.twin.list(rest, 0))), n, "%v", rest)
			}
		case 4:
			// History that is staged for a merge must survive a restart, and a copy with
			// WriteSnapshot and ReadSnapshot.
			if len(m.held) > 0 {
				continue
			}
			require.NoError(t, m.store.Flush())
			if rapid.Bool().Draw(t, "stream") {
				stream(t, m.store)
				continue
			}
			require.NoError(t, m.store.Close())
			var err error
			m.store, err = m.engine.Open(m.dir())
			require.NoError(t, err)
		default:
			k := rapid.SampledFrom(modelKeys).Draw(t, "key")
			s = m.store
			if span.Contains(k) {
				s = child
			}
			m.twin.last++
			tombstone := m.twin.get(string(k), 0).Version > 0 && rapid.Bool().Draw(t, "delete")
			b := s.NewBatch()
			b.By(modelWriter(m.twin.last))
			b.Put(m.twin.last, 0, m.twin.effect(m.twin.last, 0, k, "merged", int64(rapid.IntRange(0, 2).Draw(t, "lease")), tombstone))
			require.NoError(t, b.Commit())
		}
	}
}

// stream writes a store's state with WriteSnapshot, and restores it into the same store with
// ReadSnapshot.
func stream(t require.TestingT, s *Store) {
	sn := s.NewSnapshot()
	defer sn.Close()
	var buf bytes.Buffer
	require.NoError(t, s.WriteSnapshot(sn, &buf, nil))
	sn.Close()
	require.NoError(t, s.ReadSnapshot(&buf, nil))
}

func TestSplitThenMergedStoreMatchesReferenceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newMachine(t)
		defer m.close()
		m.keeps = true
		t.Repeat(map[string]func(*rapid.T){
			"Apply": m.Apply, "Apply2": m.Apply, "Merge": m.Merge, "Merge2": m.Merge,
			"Compact": m.Compact, "Collect": m.Collect, "Refine": m.Refine, "CheckGarbage": m.CheckGarbage,
			"Hold": m.Hold, "Reopen": m.Reopen, "Crash": m.Crash, "Stream": m.Stream, "Check": m.Check,
		})
		m.CheckGarbage(t)
	})
}

func TestMergePreservesLeaseIndex(t *testing.T) {
	e := newTestEngine(t)
	left, right := openStore(t, e, "left"), openStore(t, e, "right")
	defer func() { require.NoError(t, left.Close()); require.NoError(t, right.Close()) }()
	attached := func(k string, version, lease, detach int64) *Effect {
		eff := put(k, "v", version)
		eff.Lease, eff.Detach = lease, detach
		if version > 1 {
			eff.Create = 3
		}
		return eff
	}
	apply(t, left, 2, attached("a", 1, 7, 0))
	apply(t, right, 3, attached("n", 1, 7, 0), attached("o", 1, 7, 0), attached("p", 1, 7, 0))
	apply(t, right, 4, attached("o", 2, 8, 7), &Effect{Key: key("p"), Tombstone: true, Detach: 7})
	absorb(t, left, right, keyspace.Span{Start: key("m"), End: keyspace.Max()})
	sn := left.NewSnapshot()
	defer sn.Close()
	keys := func(lease int64) (out []string) {
		require.NoError(t, sn.Leased(lease, keyspace.Users(), func(k []byte) bool {
			out = append(out, string(k[1:]))
			return true
		}))
		return out
	}
	require.Equal(t, []string{"a", "n"}, keys(7))
	require.Equal(t, []string{"o"}, keys(8))
}

func TestBatchRejectsInvalidStepsOfAShardMerge(t *testing.T) {
	e := newTestEngine(t)
	s := openStore(t, e, "s")
	defer func() { require.NoError(t, s.Close()) }()
	apply(t, s, 5, put("a", "1", 1))
	right := keyspace.Span{Start: key("m"), End: keyspace.Max()}
	good := func() *Version { return &Version{Key: key("n"), Revision: 4, Create: 4, Version: 1} }
	for name, do := range map[string]func(b *Batch){
		"no span":             func(b *Batch) { b.Stage(keyspace.Span{}, 0) },
		"twice":               func(b *Batch) { b.Stage(right, 0); b.Stage(right, 0) },
		"after a put":         func(b *Batch) { b.Put(6, 0, put("b", "1", 1)); b.Stage(right, 0) },
		"a put after it":      func(b *Batch) { b.Stage(right, 0); b.Put(6, 0, put("b", "1", 1)) },
		"a drop after it":     func(b *Batch) { b.Stage(right, 0); b.DropSpan(right) },
		"no beginning":        func(b *Batch) { b.StageVersion(good(), true, 0) },
		"nothing to absorb":   func(b *Batch) { b.Absorb(right, 0, 4) },
		"negative revisions":  func(b *Batch) { b.Stage(right, -1) },
		"outside":             func(b *Batch) { b.Stage(right, 0); v := good(); v.Key = key("a"); b.StageVersion(v, true, 0) },
		"created later":       func(b *Batch) { b.Stage(right, 0); v := good(); v.Create = 5; b.StageVersion(v, true, 0) },
		"no version":          func(b *Batch) { b.Stage(right, 0); v := good(); v.Version = 0; b.StageVersion(v, true, 0) },
		"no place in its txn": func(b *Batch) { b.Stage(right, 0); v := good(); v.Sub = -1; b.StageVersion(v, true, 0) },
	} {
		b := s.NewBatch()
		do(b)
		require.Error(t, b.Commit(), name)
	}
	b := s.NewBatch()
	b.Stage(right, 2)
	b.StageVersion(good(), true, 0)
	require.NoError(t, b.Commit())
	other := keyspace.Span{Start: key("n"), End: keyspace.Max()}
	for name, do := range map[string]func(b *Batch){
		"another span":           func(b *Batch) { b.Stage(other, 0) },
		"absorbs another span":   func(b *Batch) { b.Absorb(other, 2, 4) },
		"absorbs too little":     func(b *Batch) { b.Absorb(right, 2, 3) },
		"absorbs from before":    func(b *Batch) { b.Absorb(right, 1, 4) },
		"stages after absorbing": func(b *Batch) { b.Absorb(right, 2, 4); b.StageVersion(good(), true, 0) },
		"drops after absorbing":  func(b *Batch) { b.Absorb(right, 2, 4); b.Unstage() },
	} {
		b := s.NewBatch()
		do(b)
		require.Error(t, b.Commit(), name)
	}
	require.Equal(t, int64(5), s.LastRevision())
}
