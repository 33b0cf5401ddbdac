package buffers

import "google.golang.org/grpc/mem"

// Pool has a size for every power of two from 2 KiB to 2 MiB.
var Pool = mem.NewTieredBufferPool(2<<10, 4<<10, 8<<10, 16<<10, 32<<10, 64<<10, 128<<10, 256<<10, 512<<10, 1<<20, 2<<20)
