package main

import (
	"errors"
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"
)

// kvdThreeReplicas is the system that runs kvd with the cluster setting "replicas" at 3.
const kvdThreeReplicas = "kvd-r3"

var (
	scaleSystems   = []string{kindEtcd, kindKvd, kvdThreeReplicas}
	scaleWorkloads = []string{"put", "get", "update", "txn", diskWorkload}
)

const (
	// diskWorkload is limited by the disks' bandwidth. All others are limited by the CPU quotas.
	diskWorkload = "large"
	// These are the default rounds. Shorter runs can differ by a factor of two.
	scaleRounds, scaleSeconds = 3, 30
	// maxScaleMembers leaves every client a few keys of its own.
	maxScaleMembers = 25
)

// scaleMethod holds the flags that must be equal for results to be comparable.
type scaleMethod struct {
	Cores         float64 `json:"coresPerMember"`
	DiskMiB       float64 `json:"diskMiBPerSecond"`
	Clients       int     `json:"clientsPerMember"`
	Rounds        int     `json:"rounds"`
	Seconds       float64 `json:"seconds"`
	WarmupSeconds float64 `json:"warmupSeconds"`
	AdaptSeconds  float64 `json:"adaptSeconds"`
}

type scaleOptions struct {
	options        // only the binaries, directories, systems and members
	method         scaleMethod
	workloads      []string
	results, chart string
	add, render    bool
}

// defaultQuota gives nine members a little over half of the host, which leaves enough for the
// clients and the idle clusters. The clients could not keep much larger members busy.
func defaultQuota(cores int) float64 { return min(1, float64(6*cores)/100) }

func fromSeconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

func parseScaleOptions(args []string) (o *scaleOptions, err error) {
	o = &scaleOptions{}
	m := &o.method
	fs := flag.NewFlagSet("bench scale", flag.ContinueOnError)
	fs.StringVar(&o.kvd, "kvd", "../../bin/kvd", "kvd's `binary`")
	fs.StringVar(&o.kvctl, "kvctl", "../../bin/kvctl", "kvctl's `binary`")
	fs.StringVar(&o.etcd, "etcd", "", "etcd's `binary`; empty builds it from this module")
	fs.StringVar(&o.dir, "dir", "../../.bench", "`directory` for disk images and for the built etcd")
	systems := fs.String("systems", strings.Join(scaleSystems, ","), "systems to measure; "+kvdThreeReplicas+" is kvd with three replicas")
	workloads := fs.String("workloads", strings.Join(scaleWorkloads, ","), "workloads to measure")
	members := fs.String("members", "3,5,7,9", "numbers of members")
	fs.IntVar(&m.Clients, "clients", scaleClients, "requests in flight per member, except in the workload "+diskWorkload)
	fs.IntVar(&m.Rounds, "rounds", scaleRounds, "rounds per cell")
	fs.Float64Var(&m.Seconds, "seconds", scaleSeconds, "measured `seconds` per round")
	fs.Float64Var(&m.WarmupSeconds, "warmup", 3, "`seconds` of load before each round")
	adapt := fs.Duration("adapt", 2*time.Minute, "longest `time` for kvd's scheduler to adapt to a workload")
	fs.Float64Var(&m.Cores, "quota", defaultQuota(runtime.NumCPU()), "`cores` per member")
	fs.Float64Var(&m.DiskMiB, "disk", 4, "`MiB` per second that each disk can write in the workload "+diskWorkload)
	fs.StringVar(&o.profileDir, "cpuprofile", "", "`directory` for a CPU profile of every member, taken in an additional round")
	fs.StringVar(&o.results, "results", "../../.bench/scale.json", "`file` for the results")
	fs.StringVar(&o.chart, "chart", "../../.bench/scale.svg", "`file` for the chart")
	fs.BoolVar(&o.add, "append", false, "keep the saved results of other systems and workloads; needs the same build and method")
	fs.BoolVar(&o.render, "render", false, "only print, check and draw the saved results")
	if err := fs.Parse(args); err != nil {
		return nil, err
	}
	m.AdaptSeconds = adapt.Seconds()
	if o.systems, err = subset("systems", *systems, scaleSystems); err != nil {
		return nil, err
	}
	if o.workloads, err = subset("workloads", *workloads, scaleWorkloads); err != nil {
		return nil, err
	}
	if o.members, err = numbers("members", *members); err != nil {
		return nil, err
	}
	slices.Sort(o.members)
	o.members = slices.Compact(o.members)
	switch {
	case fs.NArg() > 0:
		return nil, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	case o.members[0] < baseMembers || slices.Max(o.members) > maxScaleMembers:
		return nil, fmt.Errorf("-members: %d to %d are possible", baseMembers, maxScaleMembers)
	case m.Clients < 1 || m.Clients > scaleKeys/slices.Max(o.members):
		return nil, fmt.Errorf("-clients: 1 to %d are possible, because each client needs its own key", scaleKeys/slices.Max(o.members))
	case m.Cores < minCores:
		return nil, fmt.Errorf("-quota: the kernel needs at least %v cores", minCores)
	case m.Rounds < 1 || m.Seconds < 1 || m.DiskMiB < 1:
		return nil, errors.New("-rounds, -seconds and -disk must be at least 1")
	case m.WarmupSeconds < 0 || m.AdaptSeconds < 0:
		return nil, errors.New("-warmup and -adapt must not be negative")
	}
	return o, nil
}

// subset returns the known names that a comma-separated list selects, in the order of known.
func subset(flagName, list string, known []string) ([]string, error) {
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("-%s: %q is not one of %s", flagName, name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(known), func(name string) bool { return !slices.Contains(names, name) }), nil
}
