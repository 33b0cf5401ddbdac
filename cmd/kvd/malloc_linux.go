//go:build cgo

package main

/*
#include <stddef.h>

// Only glibc has these.
extern int malloc_trim(size_t pad) __attribute__((weak));
extern int mallopt(int param, int value) __attribute__((weak));

static int tune_malloc(int mmap_threshold, int arenas) {
	if (!mallopt) {
		return 0;
	}
	// M_MMAP_THRESHOLD and M_ARENA_MAX.
	return mallopt(-3, mmap_threshold) && mallopt(-8, arenas);
}

static void trim_malloc(void) {
	if (malloc_trim) {
		malloc_trim(0);
	}
}
*/
import "C"

import (
	"runtime"
	"strings"
	"time"
)

// mapBytes is the allocation size from which malloc uses mmap, so that free returns the memory to
// the operating system. It is set explicitly because glibc would otherwise raise the threshold to
// as much as 32 MiB. glibc would then keep freed memtables in per-thread arenas, and zero every
// megabyte of a new memtable even if it is never written.
const mapBytes = 128 << 10

// tuneMalloc configures glibc's malloc so that a memtable occupies physical memory only where it
// has been written. It does nothing if the environment already configures malloc. It reports
// whether it changed anything.
func tuneMalloc(environ []string) bool {
	for _, entry := range environ {
		if strings.HasPrefix(entry, "MALLOC_") || strings.HasPrefix(entry, "GLIBC_TUNABLES=") {
			return false
		}
	}
	return C.tune_malloc(mapBytes, C.int(runtime.GOMAXPROCS(0))) != 0
}

const (
	minTrimInterval = 2 * time.Second
	// trimPauseFactor sets the pause after a malloc_trim call, as a multiple of the call's
	// duration. That limits trimming, which blocks other malloc calls, to 0.2% of the time.
	trimPauseFactor = 500
	maxTrimInterval = time.Minute
)

// trimMalloc runs forever, and periodically releases malloc's free pages to the operating system.
// By default, glibc releases memory only from the end of an arena. So a single cached block near
// the end can pin all the blocks that a compaction or a shard split has evicted from the cache.
func trimMalloc() {
	for timer := time.NewTimer(minTrimInterval); ; {
		<-timer.C
		began := time.Now()
		C.trim_malloc()
		timer.Reset(min(max(trimPauseFactor*time.Since(began), minTrimInterval), maxTrimInterval))
	}
}
