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

const (
	minTrimInterval = 2 * time.Second
	// trimPauseFactor limits trimming, which blocks other calls of malloc, to 0.2% of the time.
	trimPauseFactor = 500
	maxTrimInterval = time.Minute
)

// trimMalloc returns malloc's free pages to the operating system, for as long as the process runs.
// By default glibc returns only the end of an arena, so one cached block can pin the memory of all
// blocks that a compaction or a split has evicted.
func trimMalloc() {
	for timer := time.NewTimer(minTrimInterval); ; {
		<-timer.C
		began := time.Now()
		C.trim_malloc()
		timer.Reset(min(max(trimPauseFactor*time.Since(began), minTrimInterval), maxTrimInterval))
	}
}
