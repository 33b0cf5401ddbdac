package logstore

import "slices"

// terms caches the terms of a replica's log entries. Raft looks up an entry's term in every
// election, and for every append that refers to an entry that is no longer in memory. Without the
// cache, each lookup reads the whole entry, which can be tens of megabytes. On a busy machine, that
// makes elections time out repeatedly.
//
// Terms never decrease along a log, so one index range per term is enough. spans holds the ranges
// of the newest terms, in ascending order.
type terms struct{ spans []termSpan }

type termSpan struct{ term, first, last uint64 }

// maxTerms limits the number of cached terms. Only lagging followers need older terms.
const maxTerms = 16

// of returns the term of an entry, if it is known.
func (t *terms) of(index uint64) (term uint64, known bool) {
	for i := len(t.spans) - 1; i >= 0; i-- {
		if s := &t.spans[i]; s.first <= index && index <= s.last {
			return s.term, true
		}
	}
	return 0, false
}

// learn records the term of the entry at index.
func (t *terms) learn(index, term uint64) {
	i := len(t.spans)
	for i > 0 && t.spans[i-1].term > term {
		i--
	}
	if i > 0 && t.spans[i-1].term == term {
		s := &t.spans[i-1]
		s.first, s.last = min(s.first, index), max(s.last, index)
		return
	}
	t.spans = slices.Insert(t.spans, i, termSpan{term: term, first: index, last: index})
	if len(t.spans) > maxTerms {
		t.spans = slices.Delete(t.spans, 0, 1)
	}
}

// cut forgets the entries from index on, because they are being overwritten.
func (t *terms) cut(index uint64) {
	for n := len(t.spans); n > 0; n-- {
		s := &t.spans[n-1]
		if s.first < index {
			s.last = min(s.last, index-1)
			return
		}
		t.spans = t.spans[:n-1]
	}
}
