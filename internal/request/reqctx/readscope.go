package reqctx

import "context"

type scopeKey struct{}

type scope struct{ start, end []byte }

// WithReadScope returns a context for reading the encoded keys from start up to, but not including,
// end. A shard's owner delays a serializable read only if acknowledged writes to that range may not
// have been applied yet.
func WithReadScope(ctx context.Context, start, end []byte) context.Context {
	return context.WithValue(ctx, scopeKey{}, &scope{start, end})
}

// ReadScope returns the key range that WithReadScope has stored in ctx. ok is false if there is
// none.
func ReadScope(ctx context.Context) (start, end []byte, ok bool) {
	s, ok := ctx.Value(scopeKey{}).(*scope)
	if !ok {
		return nil, nil, false
	}
	return s.start, s.end, true
}
