//go:build cgo

package main

/*
// Only glibc has it.
extern int mallopt(int param, int value) __attribute__((weak));

static int tune_malloc(int mmap_threshold, int arenas) {
	if (!mallopt) {
		return 0;
	}
	// M_MMAP_THRESHOLD and M_ARENA_MAX.
	return mallopt(-3, mmap_threshold) && mallopt(-8, arenas);
}
*/
import "C"

import (
	"runtime"
	"strings"
)

// mapBytes is the size from which malloc maps memory directly and returns it on free. By default
// glibc raises this threshold up to 32 MiB. It would then keep freed memtables in per-thread
// arenas, and zero every megabyte of a new one, even if it is never written.
const mapBytes = 128 << 10

// tuneMalloc makes memtables use only the memory that is written. Environment settings take
// precedence. It reports whether it changed anything.
func tuneMalloc(environ []string) bool {
	for _, entry := range environ {
		if strings.HasPrefix(entry, "MALLOC_") || strings.HasPrefix(entry, "GLIBC_TUNABLES=") {
			return false
		}
	}
	return C.tune_malloc(mapBytes, C.int(runtime.GOMAXPROCS(0))) != 0
}
