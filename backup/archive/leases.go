package archive

import (
	"maps"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// goneTTL is the TTL, in seconds, that a restore gives to a lease that expired or was revoked
// before the backup recorded its real TTL. The lease is still needed, so that its keys expire.
const goneTTL = 5

// leases tracks which leases exist and which have keys while a history is replayed.
type leases struct {
	known map[int64]*granted
	// attached maps each key that is attached to a lease to the lease's ID.
	attached *etcdfile.KeyMap[int64]
}

type granted struct {
	ttl int64
	// ended is set if the lease had expired or been revoked by the end of the last file read. Some
	// of its keys may still exist at the restored revision.
	ended bool
}

func newLeases() *leases {
	return &leases{known: map[int64]*granted{}, attached: etcdfile.NewKeyMap[int64]()}
}

func (l *leases) row(rev etcdfile.Revision, kv *etcdfile.KeyValue) {
	if rev.Tombstone || kv.Lease == 0 {
		l.attached.Delete(kv.Key)
		return
	}
	l.attached.Set(kv.Key, kv.Lease)
}

func (l *leases) change(c *kvdpb.ArchiveLeases) {
	if c.GetAll() {
		for _, g := range l.known {
			g.ended = true
		}
	}
	for _, g := range c.GetGranted() {
		l.known[g.Id] = &granted{ttl: g.Ttl}
	}
	for _, id := range c.GetEnded() {
		if g := l.known[id]; g != nil {
			g.ended = true
		}
	}
}

// changedBy reports whether a change would grant or end a lease.
func (l *leases) changedBy(c *kvdpb.ArchiveLeases) bool {
	live := func(id int64) bool { return l.known[id] != nil && !l.known[id].ended }
	if slices.ContainsFunc(c.Ended, live) || slices.ContainsFunc(c.Granted, func(g *kvdpb.ArchiveLease) bool { return !live(g.Id) }) {
		return true
	}
	count := 0
	for id := range l.known {
		if live(id) {
			count++
		}
	}
	return c.All && count != len(c.Granted)
}

// each calls fn for every live lease, and for every ended or unknown lease that still has keys.
func (l *leases) each(fn func(etcdfile.Lease) error) error {
	l.attached.Each(func(id int64) {
		switch g := l.known[id]; {
		case g == nil:
			l.known[id] = &granted{ttl: goneTTL}
		default:
			g.ended = false
		}
	})
	for _, id := range slices.Sorted(maps.Keys(l.known)) {
		if g := l.known[id]; !g.ended && id != 0 {
			if err := fn(etcdfile.Lease{ID: id, TTL: max(g.ttl, 1)}); err != nil {
				return err
			}
		}
	}
	return nil
}
