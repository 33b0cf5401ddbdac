package process

import (
	"bytes"
	"os"
	"runtime/metrics"
	"strconv"
)

// Memory returns the process's resident set size in bytes. If the operating system does not report
// it, Memory returns the memory mapped by the Go runtime.
func Memory() int64 {
	// The second field is the resident set, in pages.
	if statm, err := os.ReadFile("/proc/self/statm"); err == nil {
		if fields := bytes.Fields(statm); len(fields) > 1 {
			if pages, err := strconv.ParseInt(string(fields[1]), 10, 64); err == nil {
				return pages * int64(os.Getpagesize())
			}
		}
	}
	sample := []metrics.Sample{{Name: "/memory/classes/total:bytes"}}
	metrics.Read(sample)
	if sample[0].Value.Kind() != metrics.KindUint64 {
		return 0
	}
	return int64(sample[0].Value.Uint64())
}
