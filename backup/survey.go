package backup

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/mvcc"
)

// survey summarizes a full scan of a snapshot file.
type survey struct {
	*etcdfile.Contents
	Preflight
	// revision is the current revision of the saved store.
	revision int64
	// bytes is the total size of all keys and values.
	bytes int64
	// leases counts the leases of the file.
	leases int
	// ended holds the puts whose keys are deleted again in the same revision. These are rare.
	ended map[change]bool
	// splits are the start keys of the new cluster's shards, except the first shard.
	splits [][]byte
}

// change identifies a write by its revision and key.
type change struct {
	rev int64
	key string
}

const (
	// DefaultShardBytes is the approximate size of a restored cluster's shards. It is the average
	// shard size in a cluster that splits shards at 512 MiB. (The default of the split-bytes
	// setting varies, and 512 MiB is its lowest value.)
	DefaultShardBytes = 384 << 20
	// legacyShardBytes was the default shard size of a restore up to cluster compatibility level 5.
	// Tenant restores still use it: each host restores its own member of the tenant, and hosts that
	// run different releases must choose the same shard boundaries.
	legacyShardBytes = 128 << 20
	// maxShards limits the number of shards in a restored cluster. With more data, the shards get
	// larger instead.
	maxShards = 512
	// samples is the approximate number of keys sampled to choose shard boundaries. Each sampled
	// key is truncated to sampleKey bytes.
	samples   = 32 << 10
	sampleKey = 256
	// maxRevision is the highest revision that a restore accepts.
	maxRevision = math.MaxInt64 / 4
)

// Preflight applies a restore's checks to the rows of a file, and adds up the disk space that the
// restore needs. It lets a caller that reads the file anyway predict the restore's outcome.
type Preflight struct {
	// Err is set once a row cannot be restored.
	Err error
	// StoreBytes is an upper estimate of the size of the rows in all shards' stores.
	StoreBytes int64
	puts       revisionPuts
}

// AddRow adds the next row of the file.
func (p *Preflight) AddRow(rev etcdfile.Revision, kv *etcdfile.KeyValue) {
	p.StoreBytes += mvcc.ImportedBytes(len(kv.Key), len(kv.Value), kv.Lease != 0)
	switch {
	case rev.Main > maxRevision:
		p.Err = fmt.Errorf("%w: revision %d", etcdfile.ErrCorrupt, rev.Main)
	case len(kv.Key) > 0 && !rev.Tombstone && !p.puts.add(rev.Main, kv.Key):
		p.Err = fmt.Errorf("%w: revision %d puts key %q twice", etcdfile.ErrCorrupt, rev.Main, kv.Key[:min(len(kv.Key), 64)])
	}
}

// surveyFile reads the whole file, checks that it can be restored, and chooses the shard
// boundaries. The result depends only on the file and shardBytes.
func surveyFile(ctx context.Context, r *etcdfile.Reader, shardBytes int64) (*survey, error) {
	c, err := r.Contents(ctx)
	if err != nil {
		return nil, err
	}
	s := &survey{Contents: c, ended: map[change]bool{}}
	cut := sampler{step: max(r.Size()/samples, 1)}
	tracker := activity.From(ctx)
	tracker.Bytes("Checking the snapshot", 0, 0)
	err = r.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		s.revision = rev.Main
		s.AddRow(rev, kv)
		if s.Err != nil || len(kv.Key) == 0 {
			return s.Err
		}
		if rev.Tombstone && s.puts.has(rev.Main, kv.Key) {
			s.ended[change{rev.Main, string(kv.Key)}] = true
		}
		n := int64(len(kv.Key) + len(kv.Value))
		s.bytes += n
		tracker.Add(n)
		cut.add(kv.Key, n)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err := r.Leases(ctx, func(etcdfile.Lease) error {
		s.leases++
		return nil
	}); err != nil {
		return nil, err
	}
	// If compaction removed the newest rows, the current revision is the compaction revision.
	s.revision = max(s.revision, s.CompactRevision, 1)
	if s.revision > maxRevision {
		return nil, fmt.Errorf("%w: revision %d", etcdfile.ErrCorrupt, s.revision)
	}
	shards := min((s.bytes+shardBytes-1)/shardBytes, maxShards)
	s.splits = cut.splits(int(shards))
	return s, nil
}

// revisionPuts tracks the keys that the current revision puts. Revisions must arrive in order.
type revisionPuts struct {
	rev int64
	// one is the first key that the revision puts. Most revisions put only one key, so the key set
	// p.more is allocated only when a second key is put.
	one  []byte
	any  bool
	more *etcdfile.KeySet
}

func (p *revisionPuts) at(rev int64) {
	if rev != p.rev {
		p.rev, p.any, p.more = rev, false, nil
	}
}

// add records a put, and reports whether it is the first put of the key in this revision.
func (p *revisionPuts) add(rev int64, key []byte) bool {
	p.at(rev)
	switch {
	case !p.any:
		p.any, p.one = true, append(p.one[:0], key...)
		return true
	case p.more == nil:
		p.more = etcdfile.NewKeySet()
		p.more.Add(p.one)
	}
	return p.more.Add(key)
}

func (p *revisionPuts) has(rev int64, key []byte) bool {
	p.at(rev)
	if p.more != nil {
		return p.more.Has(key)
	}
	return p.any && bytes.Equal(p.one, key)
}

// sampler estimates how data is distributed over the keys, in bounded memory. It samples one key
// each time that about s.step bytes of data have passed. Each sample's weight is the number of
// bytes since the previous sample.
type sampler struct {
	step, left int64
	kept       []sample
}

type sample struct {
	key    []byte
	weight int64
}

func (s *sampler) add(key []byte, n int64) {
	s.left += n
	if s.left >= s.step {
		// A key's prefix works as a shard boundary too, and takes less memory.
		s.kept = append(s.kept, sample{bytes.Clone(key[:min(len(key), sampleKey)]), s.left})
		s.left = 0
	}
}

// splits returns at most n-1 keys that divide the sampled data into parts of similar size.
func (s *sampler) splits(n int) [][]byte {
	slices.SortFunc(s.kept, func(a, b sample) int { return bytes.Compare(a.key, b.key) })
	total := int64(0)
	for _, k := range s.kept {
		total += k.weight
	}
	var keys [][]byte
	seen := int64(0)
	for i, k := range s.kept {
		next := int64(len(keys)+1) * (total / int64(max(n, 1)))
		if len(keys)+1 < n && seen >= next && i > 0 && !bytes.Equal(k.key, s.kept[i-1].key) {
			keys = append(keys, k.key)
		}
		seen += k.weight
	}
	return keys
}
