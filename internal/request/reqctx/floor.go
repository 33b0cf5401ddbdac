package reqctx

import "context"

type floorKey struct{}

// WithRevisionFloor returns a context whose serializable reads should see at least the given
// revision. Without a floor, such a read takes whatever the local replicas have, and never waits.
func WithRevisionFloor(ctx context.Context, revision int64) context.Context {
	return context.WithValue(ctx, floorKey{}, revision)
}

// RevisionFloor returns the revision that WithRevisionFloor has stored in ctx. ok is false if there
// is none.
func RevisionFloor(ctx context.Context) (revision int64, ok bool) {
	revision, ok = ctx.Value(floorKey{}).(int64)
	return revision, ok
}
