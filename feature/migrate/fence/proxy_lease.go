package fence

// ProxyLease returns the ID of the lease that proxies keep alive in a source while they can reach
// the standby with the given incarnation ID. A lease without keys uses no revision, and ends when
// the proxies stop. As bytes, the ID is "kvp" and the beginning of the incarnation ID.
func ProxyLease(destination uint64) int64 { return int64(0x6b7670<<40 | destination>>24) }
