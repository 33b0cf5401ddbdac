package mvcc

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/monotime"
)

// The pace of compactions
//
// Every flush of a memtable adds a layer of tables to level 0, and every read has to look into each
// layer. A compaction merges them with what lies below, all of which it writes anew, however few
// layers it takes in. So the more layers it waits for the less it costs a write, and the more it
// costs the reads meanwhile. Neither writes nor reads know what comes next. But once reads have
// lost to the layers as much time as the compaction takes, at most twice the least possible was
// spent: then it begins, and goes on until the database has nothing more to compact. A store that
// is written and seldom read waits for many layers, one that is read hardly waits at all.
//
// Where nothing was flushed for a while, no more layers are to be expected, and it begins anyway.
// So it does where there is little to write: layers also cost memory, and time in a split.

const (
	// mostLayers bounds what a read has to look into.
	mostLayers = 12
	// fewLayers are as many as pebble asks to compact: half of its threshold.
	fewLayers = l0CompactAt / 2
	// quietTime is how long nothing was flushed where no more layers are to be expected.
	quietTime = 5 * time.Second
	// layerBytes is how much is compacted at once for the sake of each layer.
	layerBytes = 1 << 20

	// perTable is how many bytes are compacted in the time that it takes to begin and to end a
	// table.
	perTable = 256 << 10

	// What reads do is counted in rows stepped over. A key that is looked up, and a scan that
	// begins, cost as much time in each layer as so many of them.
	lookupSteps = 10
	scanSteps   = 30
	// stepBytes is how many bytes are compacted in the time of a step.
	stepBytes = 7
)

// pace tells when a compaction of a database is worth its time.
type pace struct {
	// metrics are the database's; nil for one that compacts as soon as it can.
	metrics func() *pebble.Metrics
	// steps is what reads did since the database had nothing to compact; with enough of them, they
	// pay for a compaction.
	steps, enough atomic.Int64
	// flushed is when the last memtable was flushed, as a monotime reading.
	flushed atomic.Int64
}

// read counts what a read did, and tells whether that makes a compaction worth a look.
func (p *pace) read(steps int) bool {
	n := p.steps.Add(int64(steps))
	enough := p.enough.Load()
	return n >= enough && n-int64(steps) < enough
}

// rest begins to count reads anew.
func (p *pace) rest() {
	p.enough.Store(math.MaxInt64)
	p.steps.Store(0)
}

// due tells whether a compaction should begin, and otherwise after what time it will, if the
// database is neither read nor written until then.
func (p *pace) due(now time.Time, m *pebble.Metrics) (bool, time.Duration) {
	layers, bytes := int64(m.Levels[0].Sublevels), compactedBytes(m)
	if layers < fewLayers || layers >= mostLayers || bytes <= layers*layerBytes {
		return true, 0 // With few layers it is about another level.
	}
	if left := quietTime - time.Duration(monotime.Of(now)-p.flushed.Load()); left > 0 {
		p.enough.Store(bytes / stepBytes / layers)
		return p.steps.Load() >= p.enough.Load(), left
	}
	return true, 0
}

// compactedBytes is how much a compaction of level 0 reads: what is there, and the level below.
func compactedBytes(m *pebble.Metrics) int64 {
	bytes := levelBytes(&m.Levels[0])
	for i := range m.Levels[1:] {
		if l := &m.Levels[1+i]; l.TablesSize > 0 {
			return bytes + levelBytes(l)
		}
	}
	return bytes
}

// levelBytes is how much a compaction of a level reads. Values in files of their own stay there,
// and leave many small tables.
func levelBytes(l *pebble.LevelMetrics) int64 { return l.TablesSize + l.TablesCount*perTable }
