package readscope

import "context"

type key struct{}

type scope struct{ start, end []byte }

// With returns a context for reading the encoded keys from start up to, but not including, end.
func With(ctx context.Context, start, end []byte) context.Context {
	return context.WithValue(ctx, key{}, &scope{start, end})
}

// From returns the key range that With has stored in ctx. ok is false if there is none.
func From(ctx context.Context) (start, end []byte, ok bool) {
	s, ok := ctx.Value(key{}).(*scope)
	if !ok {
		return nil, nil, false
	}
	return s.start, s.end, true
}
