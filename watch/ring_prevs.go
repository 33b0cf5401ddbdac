package watch

import (
	"bytes"
	"hash/maphash"
)

// Previous values in the ring buffer
//
// A key's previous version is usually still in the ring buffer, so a watch with prev_kv need not
// read it from the store. Invariants, under segment.mu:
//
//  1. The events in the ring buffer are numbered consecutively, from segment.mu.first on.
//  2. A link leads to the key's last event below the entry's revision. That holds because the ring
//     buffer has no gaps, and segment.mu.newest names only its entries.
//  3. An entry never refers to the memory of another entry, which could then not be freed. Its
//     previous value is a copy.
//  4. Previous values count toward the ring buffer's limit, wherever they came from.

// slot is an entry's place in its ring buffer. The segment's lock guards it. An entry moves to
// another segment only after the first one is frozen.
type slot struct {
	number int64
	// bytes is what the entry adds to the buffer's size.
	bytes int
	// earlier is the number of the key's previous event, and earlierRev its revision or 0.
	earlier, earlierRev int64
}

var keySeed = maphash.MakeSeed()

func (e *entry) keyHash() uint64 { return maphash.Bytes(keySeed, e.key) }

// addLocked appends an event to the ring buffer, and links it to the key's previous event.
func (s *segment) addLocked(e *entry) {
	s.placeLocked(e, s.mu.first+int64(len(s.mu.entries)))
	s.mu.entries = append(s.mu.entries, e)
	if s.mu.newest == nil {
		return
	}
	hash := e.keyHash()
	switch last := s.mu.newest[hash]; {
	case last == nil || !bytes.Equal(last.key, e.key):
	case last.rev == e.rev: // All changes of one revision have the same previous value.
		e.slot.earlier, e.slot.earlierRev = last.slot.earlier, last.slot.earlierRev
	default:
		e.slot.earlier, e.slot.earlierRev = last.slot.number, last.rev
	}
	s.mu.newest[hash] = e
}

// placeLocked numbers an event that enters the ring buffer, and adds it to the buffer's size.
func (s *segment) placeLocked(e *entry, number int64) {
	e.slot = slot{number: number, bytes: e.memory()}
	s.mu.bytes += e.slot.bytes
}

// dropLocked removes the n oldest events from the ring buffer. Readers share the array, so the
// entries cannot be cleared. They are freed when append next reallocates it.
func (s *segment) dropLocked(n int) {
	for _, e := range s.mu.entries[:n] {
		s.mu.bytes -= e.slot.bytes
		if len(s.mu.newest) == 0 {
			continue
		}
		if hash := e.keyHash(); s.mu.newest[hash] == e {
			delete(s.mu.newest, hash)
		}
	}
	s.mu.entries, s.mu.first = s.mu.entries[n:], s.mu.first+int64(n)
}

// clearLocked empties the ring buffer.
func (s *segment) clearLocked() { s.mu.entries, s.mu.bytes, s.mu.newest = nil, 0, nil }

// atLocked returns the buffered event with the given number, or nil.
func (s *segment) atLocked(number int64) *entry {
	if i := number - s.mu.first; i >= 0 && i < int64(len(s.mu.entries)) {
		return s.mu.entries[i]
	}
	return nil
}

func (s *segment) holdsLocked(e *entry) bool { return !s.mu.frozen && s.atLocked(e.slot.number) == e }

// previous returns the last event of e's key below e's revision, or nil if that is not in memory.
// The first call makes the segment link its later events, so other watches pay nothing for links.
func (s *segment) previous(e *entry) *entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.newest == nil {
		s.mu.newest = map[uint64]*entry{}
	}
	if !s.holdsLocked(e) {
		return nil
	}
	// The event may have been dropped, and a backfill may have used its number again.
	if earlier := s.atLocked(e.slot.earlier); earlier != nil && earlier.rev == e.slot.earlierRev && bytes.Equal(earlier.key, e.key) {
		return earlier
	}
	return nil
}

// chargePrev adds the previous value that e has just received to the ring buffer's size, and keeps
// the buffer within limit. It does nothing if e is not in the buffer.
func (s *segment) chargePrev(e *entry, limit int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.holdsLocked(e) {
		grown := e.memory() - e.slot.bytes
		e.slot.bytes, s.mu.bytes = e.slot.bytes+grown, s.mu.bytes+grown
		s.trimLocked(limit)
	}
}
