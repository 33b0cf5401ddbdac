// Package bulk slows down a tenant's large requests while they delay other clusters on the host.
//
// Limiting the number of requests in flight is not enough for large requests: one or two of them
// can occupy the CPUs, the garbage collector and the disk. So large requests are also charged for
// their work, in bytes, to the tenant's [Bucket]. All buckets of a host refill at one [Rate]. The
// rate is cut whenever bulk work coincides with contention, or with slow small requests of other
// tenants. It grows slowly once such requests are rare again, and is unlimited on a host that has
// only one active cluster.
//
// The gateway charges what it reads, writes and returns. A shard's owner charges the keys that it
// reads for another member only to filter or compare them.
//
// # Guarantees
//
// Small requests never wait here. A burst passes at any rate, and the rate has a minimum, so large
// requests always make progress. A bucket has no goroutine and no timer.
package bulk
