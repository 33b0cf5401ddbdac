package watch

import (
	"bytes"
	"hash/maphash"
	"sort"
)

// Previous values in the ring buffer
//
// A key's previous version is usually still in the ring buffer, so a watch with prev_kv need not
// read it from the store. Invariants, under segment.mu:
//
//  1. entry.earlier is zero, or the position of the key's last event below the entry's revision.
//     That holds because the ring buffer has no gaps, and segment.mu.newest names only its entries.
//  2. An entry never refers to the memory of another entry, which could then not be freed. Its
//     previous value is a copy.
//  3. Previous values count toward the ring buffer's limit, wherever they came from.

// position identifies an event by its revision and sub-revision.
type position struct{ rev, sub int64 }

var keySeed = maphash.MakeSeed()

func (e *entry) keyHash() uint64 { return maphash.Bytes(keySeed, e.key) }

// addLocked appends a new event to the ring buffer, and links it to the key's previous event.
func (s *segment) addLocked(e *entry) {
	if s.mu.newest != nil {
		hash := e.keyHash()
		switch last := s.mu.newest[hash]; {
		case last == nil || !bytes.Equal(last.key, e.key):
		case last.rev == e.rev: // All changes of one revision have the same previous value.
			e.earlier = last.earlier
		default:
			e.earlier = position{last.rev, last.sub}
		}
		s.mu.newest[hash] = e
	}
	s.mu.entries = append(s.mu.entries, e)
	s.chargeLocked(e)
}

// forgetLocked removes the links to events that leave the ring buffer.
func (s *segment) forgetLocked(dropped []*entry) {
	if s.mu.newest == nil {
		return
	}
	for _, e := range dropped {
		if hash := e.keyHash(); s.mu.newest[hash] == e {
			delete(s.mu.newest, hash)
		}
	}
}

// clearLocked empties the ring buffer.
func (s *segment) clearLocked() { s.mu.entries, s.mu.bytes, s.mu.newest = nil, 0, nil }

// findLocked returns the buffered event of a key at a position, or nil.
func (s *segment) findLocked(key []byte, at position) *entry {
	es, wanted := s.mu.entries, entry{rev: at.rev, sub: at.sub}
	i := sort.Search(len(es), func(i int) bool { return !es[i].before(&wanted) })
	if i == len(es) || wanted.before(es[i]) || !bytes.Equal(es[i].key, key) {
		return nil
	}
	return es[i]
}

// previous returns the last event of e's key below e's revision, or nil if that is not in memory.
// The first call makes the segment link its later events, so other watches pay nothing for links.
func (s *segment) previous(e *entry) *entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.newest == nil {
		s.mu.newest = map[uint64]*entry{}
	}
	return s.findLocked(e.key, e.earlier)
}

// chargeLocked adds an entry that enters the ring buffer to the buffer's size.
func (s *segment) chargeLocked(e *entry) {
	e.charged = e.memory()
	s.mu.bytes += e.charged
}

// chargePrev adds the previous value that e has just received to the ring buffer's size, and keeps
// the buffer within limit. It does nothing if e is not in the buffer.
func (s *segment) chargePrev(e *entry, limit int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.frozen || s.findLocked(e.key, position{e.rev, e.sub}) != e {
		return
	}
	s.mu.bytes -= e.charged
	s.chargeLocked(e)
	s.trimLocked(limit)
}
