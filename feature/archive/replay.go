package archive

import (
	"bytes"
	"context"
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Replay streams the state that [Restore] would write to a file. One pass consists of ReadBase and
// then ReadLog, and may be repeated. A row is valid only during the callback.
type Replay struct {
	// BaseRevision is the revision of the base snapshot, and Compacted its compaction revision.
	BaseRevision, Compacted int64
	// CompactAt is [Wanted.CompactAt]. It takes effect through [Replay.CompactedAt].
	CompactAt int64
	// KeyOrder is set if ReadBase delivers the rows in key order, with each key's newest version
	// first. All other rows come in revision order.
	KeyOrder bool

	wanted *Wanted
	plan   plan
	base   *baseReader
	leases *leases
	// current is nil unless history is left out.
	current *current
}

// Replayed is the restored state other than the keys.
type Replayed struct {
	Auth   etcdfile.Auth
	Leases []etcdfile.Lease
	// SourceHash is the newest hash that the source recorded within the history that was read, or
	// nil. If [Replay.CompactedAt] has discarded that revision, DiscardedSum is the hash of the
	// backup's keys at that revision.
	SourceHash   *kvdpb.ArchiveHash
	DiscardedSum uint32
	// CompressedBytes is the size of the compressed files whose rows are all restored. Without
	// history, it is the current versions' share of that size.
	CompressedBytes int64
	Warnings        []string
}

// Replay opens the files that hold w, and passes them to use. If use returns the error of a corrupt
// or missing file, it is called again with other files, and that error is added to skipped. dir is
// for a temporary copy of a base snapshot in etcd's format.
func (w *Wanted) Replay(ctx context.Context, dir string, use func(*Replay) error) (skipped []error, err error) {
	return w.read(ctx, dir, func(p plan, base *baseReader) error { return use(w.newReplay(p, base)) })
}

func (w *Wanted) newReplay(p plan, base *baseReader) *Replay {
	return &Replay{
		BaseRevision: p.base.Revision, Compacted: max(base.contents.CompactRevision, 0), KeyOrder: base.inKeyOrder(),
		CompactAt: w.CompactAt, wanted: w, plan: p, base: base, leases: newLeases(),
	}
}

// ReadBase calls row with the rows of the base snapshot.
func (r *Replay) ReadBase(ctx context.Context, row func(etcdfile.Revision, *etcdfile.KeyValue) error) error {
	r.leases = newLeases()
	r.current.restart()
	if err := r.base.leases(ctx, func(l etcdfile.Lease) error {
		r.leases.known[l.ID] = &granted{ttl: l.TTL}
		return nil
	}); err != nil {
		return err
	}
	return r.base.rows(ctx, r.wanted.Prefix, r.filter(r.KeyOrder, row))
}

// filter returns a function that passes the wanted rows to row, and tracks their leases.
func (r *Replay) filter(keyOrder bool, row rowFunc) rowFunc {
	var last []byte
	row = r.current.filter(keyOrder, row)
	return func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if len(kv.Key) == 0 || !r.wanted.has(rev, kv) {
			return nil
		}
		if !keyOrder || !bytes.Equal(last, kv.Key) {
			r.leases.row(rev, kv)
			last = append(last[:0], kv.Key...)
		}
		return row(rev, kv)
	}
}

// ReadLog calls row with the changes after the base snapshot.
func (r *Replay) ReadLog(ctx context.Context, row func(etcdfile.Revision, *etcdfile.KeyValue) error) (*Replayed, error) {
	w, p := r.wanted, r.plan
	done := &Replayed{Auth: r.base.contents.Auth, CompressedBytes: r.compressedBytes()}
	observed := newObservations(p.base, w.Revision, w.At)
	tell := listener{row: r.filter(false, row), frame: func(l Log, frame *kvdpb.ArchiveFrame) error {
		observed.frame(l, frame)
		for _, h := range frame.GetBlock().GetHashes() {
			if len(w.Prefix) == 0 && h.Revision >= max(r.base.contents.CompactRevision, done.SourceHash.GetRevision(), 1) && h.Revision <= w.Revision {
				done.SourceHash = &kvdpb.ArchiveHash{Revision: h.Revision, Sum: h.Sum}
			}
		}
		return nil
	}}
	if err := follow(ctx, w.From, w.Catalog.Timeline, p.logs, p.base.Revision, w.Revision, tell); err != nil {
		return nil, err
	}
	if c := r.current; c != nil {
		done.DiscardedSum = c.sum
		done.CompressedBytes = int64(float64(done.CompressedBytes) * float64(c.selected) / float64(max(c.read, 1)))
	}
	if err := w.From.Tolerate(observed.check()); err != nil {
		return nil, err
	}
	warnings, err := observed.apply(&done.Auth, r.leases)
	if err != nil {
		return nil, err
	}
	done.Warnings = strings.FieldsFunc(warnings+"\n"+observed.leaseWarning(r.leases), func(c rune) bool { return c == '\n' })
	if p.late {
		done.Warnings = append(done.Warnings, fmt.Sprintf("users, roles and leases are those of %s, when the first snapshot with this revision was taken",
			p.base.Time.Local().Format(timeFormat)))
	}
	return done, r.leases.each(func(l etcdfile.Lease) error {
		done.Leases = append(done.Leases, l)
		return nil
	})
}

func (r *Replay) compressedBytes() (total int64) {
	if len(r.wanted.Prefix) > 0 {
		return 0
	}
	if r.KeyOrder && r.BaseRevision <= r.wanted.Revision {
		total = r.plan.base.Size
	}
	counted := r.BaseRevision
	for _, l := range r.plan.logs {
		if !l.Empty() && l.From > counted && l.To <= r.wanted.Revision {
			total, counted = total+l.Size, l.To
		}
	}
	return total
}
