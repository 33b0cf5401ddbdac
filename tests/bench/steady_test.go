package main

import (
	"slices"
	"testing"
)

func TestSteadyCellFillsEveryShardAndIsNoDefault(t *testing.T) {
	o, err := parseOptions(nil)
	if err != nil {
		t.Fatal(err)
	}
	if slices.Contains(o.ops, "steady") {
		t.Error("steady is a default cell")
	}
	w := newWorld()
	w.nodesPerShard = o.steady.nodesPerShard()
	for shard := range 3 {
		var bytes int64
		for node := shard * w.nodesPerShard; node < (shard+1)*w.nodesPerShard; node++ {
			for k := range kinds {
				for i := range kinds[k].each {
					if key := string(w.key(k, node, i)); key < shardPrefix(shard) || key >= shardPrefix(shard+1) {
						t.Fatalf("%s is not in shard %d", key, shard)
					}
					bytes += int64(len(w.value(k)))
				}
			}
		}
		if want := o.steady.shardBytes; bytes < want || bytes > want*11/10 {
			t.Errorf("shard %d has %d bytes, want at least %d and at most a tenth more", shard, bytes, want)
		}
	}
}

func TestSteadyFlagsRejectBadValues(t *testing.T) {
	for _, arg := range []string{"-steady-duration=1s", "-steady-duration=10", "-steady-shard-size=1KB", "-steady-shards=0"} {
		if _, err := parseOptions([]string{arg}); err == nil {
			t.Errorf("%s was accepted", arg)
		}
	}
}
