package invariants

// poison is the byte with which released buffers are overwritten. It is not valid as the kind byte
// of a peer frame, as UTF-8, or as the last byte of a varint.
const poison = 0xdb

// Poison marks the end of a reused buffer's lifetime. With assertions enabled it overwrites the
// buffer, so that code that still reads it gets invalid data and a report from the race detector.
func Poison(b []byte) {
	if !Enabled || len(b) == 0 {
		return
	}
	b[0] = poison
	for n := 1; n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
}

// Recycle returns the object to put into a pool when its owner releases x. In production that is x
// itself. With assertions enabled it is a copy, and x is zeroed and never used again. Code that
// still uses x then finds nil fields, instead of silently sharing them with the next owner.
func Recycle[T any](x *T) *T {
	if !Enabled {
		return x
	}
	moved := new(T)
	*moved, *x = *x, *moved
	return moved
}

// RecycleChan returns the channel to put into a pool when its user releases c. It is for pooled
// channels that deliver one result to each user. In production, it returns c itself.
//
// With assertions enabled, it closes c and returns a new channel. Three mistakes then panic:
// leaving a result unread, sending a result late, and releasing the channel twice.
func RecycleChan[T any](c chan T) chan T {
	if !Enabled {
		return c
	}
	Assert(len(c) == 0, "a released channel holds a result that its next owner would receive")
	close(c)
	return make(chan T, cap(c))
}
