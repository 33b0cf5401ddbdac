package buffers

import (
	"google.golang.org/grpc/mem"

	"github.com/kvd-io/kvd/internal/invariants"
)

// Pool has a size for every power of two from 2 KiB to 2 MiB. A buffer belongs to the mem.Buffer
// that wraps it, until the last reference to that is freed. No slice of it may be kept longer.
var Pool mem.BufferPool = poisoningPool{
	mem.NewTieredBufferPool(2<<10, 4<<10, 8<<10, 16<<10, 32<<10, 64<<10, 128<<10, 256<<10, 512<<10, 1<<20, 2<<20),
}

// poisoningPool overwrites released buffers if assertions are enabled.
type poisoningPool struct{ mem.BufferPool }

// Put implements mem.BufferPool.
func (p poisoningPool) Put(b *[]byte) {
	invariants.Poison(*b)
	p.BufferPool.Put(b)
}
