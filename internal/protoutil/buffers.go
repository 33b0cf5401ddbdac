package protoutil

import (
	"google.golang.org/grpc/mem"

	"github.com/kvd-io/kvd/internal/invariants"
)

// BufferPool provides buffers in every power-of-two size from 2 KiB to 2 MiB. A buffer belongs to
// the mem.Buffer that wraps it, until the last reference to that mem.Buffer is freed. No slice of
// the buffer may be used after that.
//
// It replaces gRPC's default pool, which has no buffer size between 32 KiB and 1 MiB, and clears a
// whole buffer before each use. With that pool, a message of 33 KiB would occupy 1 MiB until it is
// sent. Clearing that buffer would cost as much CPU as copying the message 30 times.
var BufferPool mem.BufferPool = poisoningPool{
	mem.NewTieredBufferPool(2<<10, 4<<10, 8<<10, 16<<10, 32<<10, 64<<10, 128<<10, 256<<10, 512<<10, 1<<20, 2<<20),
}

// poisoningPool overwrites released buffers if assertions are enabled, so that a use after release
// fails in tests.
type poisoningPool struct{ mem.BufferPool }

// Put implements mem.BufferPool.
func (p poisoningPool) Put(b *[]byte) {
	invariants.Poison(*b)
	p.BufferPool.Put(b)
}
