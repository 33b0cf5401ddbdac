package main

import (
	"testing"
	"time"
)

func TestProfiledCPUTimeIsSummedForEachStageOfAPut(t *testing.T) {
	sums, err := sumTraces([]byte(`File: kvd
Type: cpu
Duration: 2s, Total samples = 730ms (36.48%)
-----------+-------------------------------------------------------
    pebble:  wal-sync
      90ms   internal/runtime/syscall/linux.Syscall6
             github.com/cockroachdb/pebble/v2/record.(*LogWriter).flushPending
             github.com/cockroachdb/pebble/v2/record.(*LogWriter).flushLoop
             runtime/pprof.Do
-----------+-------------------------------------------------------
     1.50s   runtime.futex
             runtime.mcall
-----------+-------------------------------------------------------
      10ms   github.com/kvd-io/kvd/placement/sequencer.(*Sequencer).Ask
             github.com/kvd-io/kvd/shard/pipeline.(*GroupCommitter).ask
             github.com/kvd-io/kvd/shard/pipeline.(*GroupCommitter).run
-----------+-------------------------------------------------------
      20ms   github.com/kvd-io/kvd/shard/pipeline.(*GroupCommitter).run
-----------+-------------------------------------------------------
`))
	if err != nil {
		t.Fatal(err)
	}
	want := map[int]time.Duration{0: 10 * time.Millisecond, 1: 20 * time.Millisecond, 3: 90 * time.Millisecond}
	for i, sum := range sums {
		if sum != want[i] {
			t.Errorf("%s: %v, want %v", stages[i].name, sum, want[i])
		}
	}
}
