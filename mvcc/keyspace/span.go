package keyspace

import "bytes"

// Span is a half-open range [Start, End) of encoded keys. A span whose End is
// not above its Start, such as the zero Span, holds no key.
type Span struct {
	Start, End []byte
}

// All returns the whole key space. The caller owns the bytes.
func All() Span { return Span{Start: Min(), End: Max()} }

// Users returns the part of the key space that holds user keys.
func Users() Span { return Span{Start: Min(), End: UserEnd()} }

// Key returns the span that holds exactly one encoded key. Start aliases
// encoded.
func Key(encoded []byte) Span {
	end := make([]byte, len(encoded)+1)
	copy(end, encoded)
	return Span{Start: encoded, End: end}
}

// Below returns the span of all keys that have the encoded key as their prefix. Start aliases the
// argument.
func Below(encoded []byte) Span {
	end := bytes.Clone(encoded)
	for i := len(end) - 1; i >= 0; i-- {
		// The first byte is a key space prefix, which is never 0xff, so the loop always finds an
		// end.
		if end[i]++; end[i] != 0 {
			end = end[:i+1]
			break
		}
	}
	return Span{Start: encoded, End: end}
}

// UserSpan converts the key range of an etcd request to a span. An empty rangeEnd selects the
// single key, and "\x00" selects all user keys from key on. Any other rangeEnd that is not above
// key yields an empty span.
func UserSpan(key, rangeEnd []byte) Span {
	switch {
	case len(rangeEnd) == 0:
		buf := make([]byte, len(key)+2)
		buf[0] = userPrefix
		copy(buf[1:], key)
		n := len(key) + 1
		// The two bounds differ only in their last byte, so they share one allocation.
		return Span{Start: buf[:n:n], End: buf}
	case len(rangeEnd) == 1 && rangeEnd[0] == 0:
		return Span{Start: User(key), End: UserEnd()}
	case bytes.Compare(key, rangeEnd) >= 0:
		start := User(key)
		return Span{Start: start, End: start}
	}
	return Span{Start: User(key), End: User(rangeEnd)}
}

// Empty reports whether the span contains no keys.
func (s Span) Empty() bool { return bytes.Compare(s.Start, s.End) >= 0 }

// IsKey reports whether Start is the only key in the span.
func (s Span) IsKey() bool {
	n := len(s.Start)
	return len(s.End) == n+1 && s.End[n] == 0 && bytes.Equal(s.Start, s.End[:n])
}

// Contains reports whether the span contains key.
func (s Span) Contains(key []byte) bool {
	return bytes.Compare(s.Start, key) <= 0 && bytes.Compare(key, s.End) < 0
}

// ContainsSpan reports whether s contains every key of o. Every span contains the empty span.
func (s Span) ContainsSpan(o Span) bool {
	return o.Empty() || (bytes.Compare(s.Start, o.Start) <= 0 && bytes.Compare(o.End, s.End) <= 0)
}

// Overlaps reports whether the two spans have a key in common.
func (s Span) Overlaps(o Span) bool {
	return !s.Empty() && !o.Empty() &&
		bytes.Compare(s.Start, o.End) < 0 && bytes.Compare(o.Start, s.End) < 0
}

// Intersect returns the keys that both spans contain, or the zero Span if there are none. The
// result aliases its inputs.
func (s Span) Intersect(o Span) Span {
	if !s.Overlaps(o) {
		return Span{}
	}
	r := s
	if bytes.Compare(o.Start, r.Start) > 0 {
		r.Start = o.Start
	}
	if bytes.Compare(o.End, r.End) < 0 {
		r.End = o.End
	}
	return r
}

// Equal reports whether both spans have the same bounds. All empty spans are
// equal.
func (s Span) Equal(o Span) bool {
	if s.Empty() || o.Empty() {
		return s.Empty() && o.Empty()
	}
	return bytes.Equal(s.Start, o.Start) && bytes.Equal(s.End, o.End)
}

// Clone returns a span that shares no bytes with s.
func (s Span) Clone() Span {
	return Span{Start: bytes.Clone(s.Start), End: bytes.Clone(s.End)}
}

// String formats the span for logs and error messages.
func (s Span) String() string {
	return "[" + Format(s.Start) + ", " + Format(s.End) + ")"
}
