package mvcc

import (
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// Pin is a long-lived, point-in-time view of a store, unaffected by garbage collection. Unlike a
// Snapshot, it retains no memory, only disk space that would otherwise be freed. It must be closed.
// Closing the store also closes its pins, and their new snapshots then return ErrClosed.
type Pin struct {
	store *Store
	g     *generation
	meta  meta

	// mu is held while snap is in use, so that snap is not closed concurrently.
	mu   sync.Mutex
	snap *pebble.Snapshot
}

// NewPin returns a long-lived, point-in-time view of the store as of its last committed batch.
func (s *Store) NewPin() (*Pin, error) {
	g, err := s.acquire()
	if err != nil {
		return nil, err
	}
	s.engine.bulk.begin(s.engine)
	p := &Pin{store: s, g: g, snap: g.db.NewSnapshot()}
	if err := p.readMeta(); err != nil {
		p.release()
		return nil, err
	}
	if !s.pins.add(p) {
		p.release()
		return nil, ErrClosed
	}
	return p, nil
}

// readMeta reads the store's metadata record from the pin's Pebble snapshot into p.meta.
func (p *Pin) readMeta() error {
	v, closer, err := p.snap.Get(metaKey)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return diskError("read store record", err)
	}
	var ok bool
	if p.meta, ok = decodeMeta(v); !ok {
		err = corruptf("store record %x", v)
	}
	return errors.Join(err, diskError("read store record", closer.Close()))
}

// AppliedIndex returns the index of the last Raft entry that the store had applied when the Pin was
// created.
func (p *Pin) AppliedIndex() uint64 { return p.meta.applied }

// CompactRevision returns the lowest revision that can be read through the Pin.
func (p *Pin) CompactRevision() int64 { return p.meta.compact }

// LastRevision returns the store's highest applied revision at the time when the Pin was created.
func (p *Pin) LastRevision() int64 { return p.meta.last }

// NewSnapshot returns a snapshot of the pinned state. Only GetLocal, ScanLocal, Get and Versions
// may be called on it. Count and Events also depend on the store's current in-memory state.
func (p *Pin) NewSnapshot() *Snapshot {
	sn := &Snapshot{store: p.store, meta: p.meta}
	sn.row = sn.rowBuf[:0]
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.snap == nil || !p.g.acquire() {
		sn.err = ErrClosed
		return sn
	}
	sn.g = p.g
	it, err := p.snap.NewIter(&pointOptions)
	if err != nil {
		sn.err = diskError("open iterator", err)
		return sn
	}
	sn.it = it
	return sn
}

// Close releases the pin. It may be called more than once.
func (p *Pin) Close() {
	p.store.pins.remove(p)
	p.release()
}

func (p *Pin) release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.snap == nil {
		return
	}
	if err := p.snap.Close(); err != nil {
		// This fails only if one of Pebble's invariants is violated.
		p.store.fail(fmt.Errorf("mvcc: close pin: %w", err))
	}
	p.snap = nil
	p.g.release()
	p.store.engine.bulk.end()
}

// pinSet tracks a store's open [Pin] views, so that closing the store can close them.
type pinSet struct {
	mu     sync.Mutex
	closed bool
	pins   map[*Pin]struct{}
}

func (s *pinSet) add(p *Pin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	if s.pins == nil {
		s.pins = make(map[*Pin]struct{})
	}
	s.pins[p] = struct{}{}
	return true
}

func (s *pinSet) remove(p *Pin) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pins, p)
}

// close releases every open [Pin] of the store, and makes later calls of add fail.
func (s *pinSet) close() {
	s.mu.Lock()
	s.closed = true
	pins := s.pins
	s.pins = nil
	s.mu.Unlock()
	for p := range pins {
		p.release()
	}
}
