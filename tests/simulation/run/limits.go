package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/tests/internal/whole/overlay"
	"github.com/kvd-io/kvd/tests/internal/whole/result"
)

// limit is a size threshold or queue limit in kvd. Some simulations reduce it, so that small
// amounts of data exercise the code paths for large data. kvd must be correct with every value in
// the range [least, most].
type limit struct {
	// dir is the package's directory. names lists the constants, separated by spaces, which all get
	// the same value.
	dir, names string
	// kind is the Go type of the constants at the places where kvd uses them. To give one constant
	// a different type, write it as "name:type" in the names field.
	kind        string
	least, most float64
}

var limits = []limit{
	{"api/codec", "joinBelow", "int", 16, 256},
	{"api/codec", "longReply", "int", 256, 8 << 10},
	{"backup", "chunkBytes", "int", 256, 8 << 10},
	{"backup", "chunkLeases", "int", 1, 4},
	{"internal/memlimit", "Step", "int64", 64, 2 << 10},
	{"shard/coordinator", "maxGroupShards", "int", 2, 4},
	{"shard/coordinator", "maxShardTxns", "int", 1, 4},
	{"shard/coordinator", "maxShardBytes", "int", 256, 4 << 10},
	{"lease", "maxNamedKeys", "int", 1, 4},
	{"lease", "maxWorkers", "int", 2, 8},
	{"shard/lessor", "maxLeasePage", "int", 1, 4},
	{"shard/lessor", "maxExpiriesPerTick", "int", 1, 4},
	{"multiraft", "defaultSnapshotBytes", "int64", 16 << 10, 256 << 10},
	{"multiraft", "largeEntryBytes", "int64", 64, 1 << 10},
	{"multiraft", "defaultFlushEvery", "time.Duration", 5e9, 30e9},
	{"multiraft/filter", "largeAppendBytes", "int64", 64, 2 << 10},
	{"multiraft/logstore", "filedBytes worthBytes:int64 assumedDiskRate:float64", "int", 128, 2 << 10},
	{"multiraft/logstore", "MemtableBytes", "int64", 64 << 10, 512 << 10},
	{"multiraft/logstore", "slowSync", "time.Duration", 1, 1000},
	{"mvcc", "separatedBytes", "int", 8, 128},
	{"mvcc", "minSharedBytes", "int64", 1, 1 << 10},
	{"mvcc", "minGarbageBytes", "int64", 64, 4 << 10},
	{"mvcc", "blockBytes", "int", 256, 4 << 10},
	{"mvcc", "bucketKeys bucketMax smallPiece", "int64", 2, 8},
	{"mvcc", "changeLogMax", "int", 8, 64},
	{"mvcc", "saveAfterChanges", "int", 4, 64},
	{"mvcc", "checkEvery", "int", 2, 16},
	{"mvcc", "defaultCollectRows", "int", 8, 64},
	{"mvcc", "defaultCollectDeletes", "int", 8, 64},
	{"mvcc", "defaultBulkEvents", "int", 2, 32},
	{"mvcc", "defaultRenewAfter", "int", 2, 64},
	{"mvcc", "maxChildRows minChildRows", "int", 4, 32},
	{"mvcc", "largePartBytes", "uint64", 256, 4 << 10},
	{"mvcc", "unknownRows maxSplitRows", "int", 32, 256},
	{"mvcc", "compressAllRate layerBytes", "int64", 4 << 10, 64 << 10},
	{"mvcc", "pageKeys", "int", 2, 16},
	{"mvcc", "readAheadFrom chunkVersions", "int", 1, 4},
	{"mvcc", "frameBytes importBatch trimBatch", "int", 64, 4 << 10},
	{"mvcc", "restoreTableBytes", "uint64", 2 << 10, 32 << 10},
	{"router", "maxParallel maxResolving", "int", 1, 4},
	{"router", "chunkBytes versionsBytes", "int", 64, 1 << 10},
	{"router", "copyThreshold", "int64", 1, 4},
	{"router", "batchFrom batchPause", "int", 1, 2},
	{"router", "maxBatchGets", "int", 2, 8},
	{"router", "maxReply", "int64", 128, 4 << 10},
	{"router", "maxTxnReply", "int64", 256, 8 << 10},
	{"router", "inlineReply", "int", 32, 512},
	{"router/link", "maxKeptFrame", "int", 32, 512},
	{"router/wire", "pieceBytes", "int", 32, 1 << 10},
	{"shard", "shardstate.ChunkBytes", "int", 512, 8 << 10},
	{"shard", "defaultBatchWrites", "int", 2, 8},
	{"shard", "defaultBatchBytes maxChainReadBytes", "int", 256, 8 << 10},
	{"shard", "maxChainScanBytes", "int", 64, 2 << 10},
	{"shard", "surveyRows", "int", 32, 256},
	{"shard/keycache", "roundKeys", "int64", 1, 16},
	{"shard", "maxAttachments maxKeyPage", "int", 1, 4},
	{"shard", "maxGroupBytes", "int", 64, 1 << 10},
	{"shard/eval", "bulkFrom", "int64", 1, 512},
	{"shard/pipeline", "respondApartFrom maxPassed", "int", 1, 4},
	{"shard/pipeline", "largeWrite", "int", 64, 2 << 10},
	{"shard/pipeline", "minPacedCommit minEntryInterval", "time.Duration", 1e3, 1e5},
	{"shard/txn", "maxForgotten", "int", 1, 16},
	{"shard/txn", "maxInlineKeys maxMutualRecovery", "int", 1, 3},
	{"shard/txn", "maxTxnReadBytes maxGroupScanBytes", "int", 128, 2 << 10},
	{"shard/txn", "maxGroupReadBytes maxInlineStage", "int", 64, 2 << 10},
	{"shard/txn", "maxScanPage", "int", 64, 1 << 10},
	{"shard/txn", "maxLatchValues", "int", 8, 256},
	{"shard/latch", "wideFrom", "int", 2, 6},
	{"watch", "defaultRingBytes", "int", 4 << 10, 128 << 10},
	{"watch", "defaultStreamBytes", "int", 1 << 10, 32 << 10},
	{"watch", "defaultWindowBytes joinBytes", "int", 512, 8 << 10},
	{"watch", "chunkBytes maxLivePrevBytes", "int", 32, 2 << 10},
	{"watch", "sharedPrevBytes", "int", 1, 64},
	{"watch", "backfillScans", "int64", 1, 2},
	{"watch", "denseRevisions firstBackfillStep", "int64", 1, 8},
	{"watch", "cohortSlack", "int64", 1, 64},
	{"watch", "liveRounds mergeEvents keepItems", "int", 1, 8},
}

func (l limit) constants() (all []overlay.Constant) {
	for name := range strings.FieldsSeq(l.names) {
		name, kind, differs := strings.Cut(name, ":")
		if !differs {
			kind = l.kind
		}
		all = append(all, overlay.Constant{Name: name, Type: kind, Variable: result.LimitPrefix + l.dir + "." + name})
	}
	return all
}

// overrideLimits patches kvd's source in the directory root, through the overlay o, so that every
// constant in the limits list can be set with an environment variable.
func overrideLimits(root string, o *overlay.Overlay) error {
	byDir := map[string][]overlay.Constant{}
	for _, l := range limits {
		byDir[l.dir] = append(byDir[l.dir], l.constants()...)
	}
	for dir, constants := range byDir {
		if err := o.Override(filepath.Join(root, dir), constants); err != nil {
			return fmt.Errorf("%w; update tests/simulation/run/limits.go", err)
		}
	}
	return nil
}

// smallLimits is the value for the -only flag that reduces kvd's built-in limits. Without it, a run
// with -only keeps all limits at their normal values.
const smallLimits = "small-limits"

// planEnvironment returns the environment variables that select a seed's plan and its reduced
// limits. A quarter of the seeds keep all of kvd's limits, and the other seeds reduce about a
// quarter, half or three quarters of them.
func planEnvironment(seed uint64, only string) []string {
	rng, names := rand.New(rand.NewPCG(seed, 4)), strings.Split(only, ",")
	quarters := rng.IntN(4)
	if slices.Contains(names, smallLimits) {
		quarters = max(quarters, 1)
	} else if only != "" {
		quarters = 0
	}
	names = slices.DeleteFunc(names, func(name string) bool { return strings.TrimPrefix(name, "-") == smallLimits })
	env := []string{"KVD_SIM_ONLY=" + strings.Join(names, ",")}
	for _, l := range limits {
		if value := math.Round(l.least * math.Pow(l.most/l.least, rng.Float64())); rng.IntN(4) < quarters {
			for _, c := range l.constants() {
				env = append(env, fmt.Sprintf("%s=%.0f", c.Variable, value))
			}
		}
	}
	return env
}
