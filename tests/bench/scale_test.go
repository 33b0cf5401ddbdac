package main

import (
	"encoding/json"
	"encoding/xml"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// scaledPuts returns results in which only puts were measured, with an outlier in each cell.
func scaledPuts(three, nine float64) *scaleResults {
	cell := func(members int, rate float64) scaleCell {
		c := scaleCell{Members: members}
		for _, factor := range []float64{float64(members), 0.9, 1} {
			c.Rounds = append(c.Rounds, scaleSample{PerSecond: rate * factor, BusiestCPU: 1})
		}
		return c
	}
	return &scaleResults{
		Method: scaleMethod{Rounds: scaleRounds, Seconds: scaleSeconds},
		Series: []*scaleSeries{{Workload: "put", System: kindKvd, Cells: []scaleCell{cell(3, three), cell(9, nine)}}},
	}
}

func TestScaleVerdicts(t *testing.T) {
	round := func(all *scaleResults) *scaleSample { return &all.Series[0].Cells[1].Rounds[0] }
	for name, c := range map[string]struct {
		change func(*scaleResults)
		want   string
		fails  bool
	}{
		"at the floor":    {func(*scaleResults) {}, "1.50×, passed", false},
		"below the floor": {func(all *scaleResults) { *all = *scaledPuts(100, 149) }, "1.49×, FAILED", true},
		"short":           {func(all *scaleResults) { all.Method.Seconds = 5 }, "too short", false},
		"saturated":       {func(all *scaleResults) { round(all).HostCPU = 0.95 }, "lower -quota", false},
		"failed request":  {func(all *scaleResults) { round(all).Failed = 1 }, "inconclusive", true},
		"adaptation":      {func(all *scaleResults) { all.Series[0].Cells[1].Adaptation.Failed = 1 }, "passed", false},
		"lost event":      {func(all *scaleResults) { all.Series[0].Error = "lost" }, "not measured", true},
		"no baseline":     {func(all *scaleResults) { all.Series[0].Cells[0].Members = 5 }, "not measured", false},
		"three replicas":  {func(all *scaleResults) { all.Series[0].System = kvdThreeReplicas }, "not measured", false},
		"idle disks":      {func(all *scaleResults) { all.Series[0].Workload = diskWorkload }, "lower -disk", false},
		"unlimited disk":  {func(all *scaleResults) { all.Series[0].Workload, round(all).BusiestDisk = diskWorkload, 2 }, "", true},
	} {
		all := scaledPuts(100, 150)
		c.change(all)
		var out strings.Builder
		err := all.report(&out)
		if got := out.String(); (err != nil) != c.fails || !strings.Contains(got, c.want) || strings.Count(got, "passed") != strings.Count(c.want, "passed") {
			t.Errorf("%s: error %v, want %q in:%s", name, err, c.want, got)
		}
	}
}

func TestScaleResultsCombineOnlyEqualSetups(t *testing.T) {
	saved, path := scaledPuts(100, 150), filepath.Join(t.TempDir(), "scale.json")
	if err := saved.save(path); err != nil {
		t.Fatal(err)
	}
	all, err := loadScaleResults(path)
	if err != nil || !reflect.DeepEqual(all, saved) {
		t.Fatalf("loaded %+v, %v", all, err)
	}
	if all.adopt(setup{Etcd: "3.7.3"}, all.Method) != nil || all.adopt(setup{}, all.Method) != nil {
		t.Error("runs with and without etcd were not combined")
	}
	if all.adopt(setup{SHA256: "other"}, all.Method) == nil || all.adopt(setup{}, scaleMethod{}) == nil {
		t.Error("another build or method was accepted")
	}
	all.put(scaledPuts(100, 300).Series[0])
	if len(all.Series) != 1 || all.Series[0].rate(9) != 300 {
		t.Error("the series was not replaced")
	}
}

func TestScaleChartDrawsSubsets(t *testing.T) {
	all := scaledPuts(1000, 2500)
	for _, want := range []string{">2,500 (2.50×)<", ">2,500<"} {
		svg := all.chart()
		err := xml.Unmarshal([]byte(svg), new(struct{}))
		if err != nil || !strings.Contains(svg, want) || !strings.Contains(svg, "emulated") || strings.Contains(svg, ">etcd<") {
			t.Errorf("error %v, want %q in:\n%s", err, want, svg)
		}
		all.Series[0].Cells = all.Series[0].Cells[1:]
	}
}

func TestScaleRejectsBadFlags(t *testing.T) {
	for _, args := range []string{"-systems empty", "-workloads put,", "-members 1", "-members 3,200", "-quota 0.01", "-rounds 0", "-adapt -1s", "put",
		"-clients 0", "-members 3,25 -clients 400"} {
		if _, err := parseScaleOptions(strings.Fields(args)); err == nil {
			t.Errorf("%s was accepted", args)
		}
	}
}

func TestEventsMustCoverUpdatesInOrder(t *testing.T) {
	list := func(digits string) (all []timedRevision) {
		for _, d := range digits {
			all = append(all, timedRevision{revision: int64(d - '0')})
		}
		return all
	}
	for events, valid := range map[string]bool{"235": true, "23456": true, "": false, "23": false, "245": false, "2335": false, "325": false} {
		if _, err := matchEvents(list("325"), list(events)); (err == nil) != valid {
			t.Errorf("events %q: %v", events, err)
		}
	}
}

func TestScaleClientsPartitionAllKeys(t *testing.T) {
	const clients = 9 * scaleClients
	rng, seen := rand.New(rand.NewPCG(1, 1)), map[int]bool{}
	for i := range 30 * scaleKeys {
		n := ownKey(rng, i%clients, clients)
		seen[n] = true
		if n >= scaleKeys || n%clients != i%clients {
			t.Fatalf("client %d picked key %d", i%clients, n)
		}
	}
	if len(seen) != scaleKeys {
		t.Errorf("only %d keys were picked", len(seen))
	}
}

func TestLayoutHistoryRestartsAtEveryChange(t *testing.T) {
	var shards []cluster.Shard
	text := `[{"phase": "serving", "owner": {"name": "a"}, "replicas": [{"name": "a", "voting": true}, {"name": "b", "voting": true}]}]`
	if err := json.Unmarshal([]byte(text), &shards); err != nil {
		t.Fatal(err)
	}
	if got := describeLayout(shards, []*cluster.Member{{Name: "a"}, {Name: "b"}, {Name: "c"}}); got != "owners [1 0 0], replicas [1 1 0]" {
		t.Error(got)
	}
	var h layoutHistory
	for i, step := range []struct {
		change func()
		want   time.Duration
	}{
		{func() {}, 0},
		{func() { shards[0].SizeBytes++ }, time.Second},
		{func() { shards[0].Owner.Name = "b" }, 0},
		{func() { shards[0].Operation = "split" }, 0},
		{func() {}, 0},
		{func() { shards = nil }, 0},
	} {
		step.change()
		if got := h.unchangedFor(shards, time.Unix(int64(i), 0)); got != step.want {
			t.Errorf("step %d: unchanged for %v, want %v", i, got, step.want)
		}
	}
}

func TestLimitsOfBothCgroupVersions(t *testing.T) {
	for unified, files := range map[bool]map[string]string{
		true:  {"cpu.max": "2400 20000", "io.max": "7:1 wbps=4096"},
		false: {"cpu.cfs_quota_us": "2400", "cpu.cfs_period_us": "20000", "blkio.throttle.write_bps_device": "7:1 4096"},
	} {
		tree, dir := groupTree{unified: unified}, t.TempDir()
		if tree.setCPUQuota(dir, defaultQuota(2)) != nil || tree.setWriteLimit(dir, "7:1", 4096) != nil {
			t.Fatal("could not write the limits")
		}
		for name, want := range files {
			if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
				t.Errorf("%s has %q (%v), want %q", name, got, err, want)
			}
		}
	}
}
