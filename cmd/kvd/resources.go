package main

import (
	"context"
	"fmt"
	"runtime"
	"strings"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/pebbleutil"
	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// minMemoryLimit is the lowest Go memory limit that kvd sets, because the garbage collector would
// run constantly with a lower limit. On a very small machine, the minimum is half of the machine's
// memory instead, if that is less.
const minMemoryLimit = 256 << 20

// prepareProcess tunes the garbage collector and the store for the available memory.
// Explicit settings and environment variables take precedence. It also applies --memory-mlock.
// Until ctx ends, the heap limit follows changes of the available memory.
func prepareProcess(ctx context.Context, environ []string, cfg *config.Config) error {
	if lookup(environ, "GOGC") == "" {
		tuneGC(heapGrowth)
		cfg.Logger.Info("configured the garbage collector", zap.Int("gogc", gcPercent))
	}
	total := pressure.MemoryLimit()
	if total > 0 {
		fitStore(total, cfg)
		growBlockCache(total, runtime.GOMAXPROCS(0), cfg)
		heap := heapLimiter{log: cfg.Logger, fixed: lookup(environ, "GOMEMLIMIT") != "", atStart: total}
		if !pebbleutil.InHeap {
			heap.outside = cfg.BlockCacheBytes + cfg.MemtableBytes
		}
		heap.fit(total)
		go heap.follow(ctx, pressure.MemoryLimit)
	}
	if cfg.MemoryLock {
		if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE); err != nil {
			return fmt.Errorf("cannot lock the process's memory (--memory-mlock): %w", err)
		}
	}
	return nil
}

// heapLimiter sets the Go memory limit from the available memory.
type heapLimiter struct {
	log *zap.Logger
	// fixed is true if the user has set GOMEMLIMIT.
	fixed bool
	// atStart is the memory for which the caches and budgets were sized. outside is the memory that
	// Pebble allocates outside the Go heap.
	atStart, outside int64
}

// fit sets the heap limit for total bytes of available memory.
func (h heapLimiter) fit(total int64) {
	if !h.fixed {
		limit := memoryLimit(total, h.outside)
		memlimit.SetHeapLimit(limit)
		h.log.Info("set the heap memory limit", zap.Int64("gomemlimit", limit), zap.Int64("memory-bytes", total))
	}
	if total < h.atStart {
		h.log.Warn("the member has less memory than at startup, and may run out of it; restart it to resize its caches and budgets",
			zap.Int64("memory-bytes", total), zap.Int64("memory-bytes-at-startup", h.atStart), zap.Bool("gomemlimit-is-fixed", h.fixed))
	}
}

// follow calls fit whenever the available memory has changed, until ctx ends. A change counts once
// two consecutive readings agree. A single reading can miss the cgroup's limit, for example if the
// process is out of file descriptors.
func (h heapLimiter) follow(ctx context.Context, memory func() int64) {
	fitted, previous := h.atStart, h.atStart
	for timeutil.Sleep(ctx, pressure.LimitsInterval/2) {
		total := memory()
		if total > 0 && total == previous && total != fitted {
			h.fit(total)
			fitted = total
		}
		previous = total
	}
}

const (
	// storeShare limits the default sizes of the block cache and the memtables. Together they use
	// at most the available memory divided by storeShare. The block cache gets two thirds of that
	// amount.
	storeShare = 4
	// minStoreBytes is the smallest size to which the block cache or the memtables are reduced.
	minStoreBytes = 8 << 20
	// cacheBytesPerCore is the size from which Pebble guards its block cache with four locks per
	// core. A smaller cache has only four locks in total. The memtables count toward that size.
	cacheBytesPerCore = 16 << 20
)

// fitStore reduces the default sizes of Pebble's block cache and memtables if the machine or the
// cgroup has little memory. total is the available memory in bytes.
func fitStore(total int64, cfg *config.Config) {
	share := total / storeShare
	fits := map[string]struct {
		bytes *int64
		most  int64
	}{
		"block-cache-bytes": {&cfg.BlockCacheBytes, share / 3 * 2},
		"memtable-bytes":    {&cfg.MemtableBytes, share / 3},
	}
	for _, s := range cfg.Settings() {
		fit, ok := fits[s.Name]
		if most := max(fit.most, minStoreBytes); ok && s.Source.Origin == config.FromDefault && *fit.bytes > most {
			*fit.bytes = most
			cfg.Logger.Info("the machine has little memory", zap.String("setting", s.Name), zap.Int64("bytes", most), zap.Int64("memory-bytes", total))
		}
	}
}

// growBlockCache raises the default size of the block cache on a machine with many cores, if the
// result fits into the store's share of total bytes of memory.
func growBlockCache(total int64, cores int, cfg *config.Config) {
	needed := int64(cores) * cacheBytesPerCore
	if cfg.BlockCacheBytes+cfg.MemtableBytes >= needed || needed+cfg.MemtableBytes > total/storeShare {
		return
	}
	for _, s := range cfg.Settings() {
		if s.Name == "block-cache-bytes" && s.Source.Origin == config.FromDefault {
			cfg.BlockCacheBytes = needed
			cfg.Logger.Info("enlarged the block cache for the number of cores", zap.Int64("bytes", needed), zap.Int("cores", cores))
		}
	}
}

// memoryLimit returns the Go memory limit for a machine with total bytes of memory. It is three
// quarters of total, minus the bytes that Pebble allocates outside the Go heap. It is at least a
// quarter of total; see also minMemoryLimit.
func memoryLimit(total, outside int64) int64 {
	return max(total/4*3-outside, total/4, min(minMemoryLimit, total/2))
}

// lookup returns the value of an environment variable. If it is set twice, the last value wins.
func lookup(environ []string, name string) string {
	found := ""
	for _, entry := range environ {
		if key, value, ok := strings.Cut(entry, "="); ok && key == name {
			found = value
		}
	}
	return found
}
