package watch

import "github.com/kvd-io/kvd/mvcc/keyspace"

// Recheck cancels the watches of the stream that the client is no longer permitted to have. It
// calls permit with each watch's key and range end, in etcd's form. If permit returns an error, the
// watch is canceled with that error as the reason.
func (s *Stream) Recheck(permit func(key, rangeEnd []byte) error) {
	type judged struct {
		id   int64
		span keyspace.Span
	}
	s.mu.Lock()
	all := make([]judged, 0, len(s.mu.watchers))
	for id, w := range s.mu.watchers {
		if !w.compacted {
			all = append(all, judged{id, w.span})
		}
	}
	s.mu.Unlock()
	for _, w := range all {
		if err := permit(rangeOf(w.span)); err != nil {
			// A closed stream has no watches, so the error can be ignored.
			_ = s.cancel(w.id, err.Error())
		}
	}
}

// rangeOf converts a span to an equivalent etcd-style key and range end.
func rangeOf(span keyspace.Span) (key, rangeEnd []byte) {
	key, _ = keyspace.UserKey(span.Start)
	if len(key) == 0 {
		// The span starts at the beginning of the key space. Use "\x00", the smallest key that a
		// client can name.
		key = []byte{0}
	}
	if span.IsKey() {
		return key, nil
	}
	end, ok := keyspace.UserKey(span.End)
	if !ok {
		end = []byte{0}
	}
	return key, end
}
