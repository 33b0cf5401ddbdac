package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// toolCommands lists the command lines with which etcd's own benchmark tool (tools/benchmark) is
// run. The first two commands write only one key, which is the tool's default. txn-mixed reads all
// keys, so it runs before the commands that add many keys.
var toolCommands = []struct{ name, args string }{
	{"put", "--conns=100 --clients=1000 put --key-size=8 --sequential-keys --val-size=256 --total=40000"},
	{"txn-put", "--conns=10 --clients=100 txn-put --total=20000"},
	{"txn-mixed", "--conns=10 --clients=100 txn-mixed key --total=2000"},
	{"put, many keys", "--conns=100 --clients=1000 put --key-size=8 --key-space-size=40000 --val-size=256 --total=40000"},
	{"range", "--conns=10 --clients=100 range key --total=40000"},
	{"stm", "--conns=10 --clients=100 stm --keys=10000 --total=10000"},
	{"lease-keepalive", "--conns=10 --clients=100 lease-keepalive --total=20000"},
	{"watch", "--conns=10 --clients=10 watch --streams=10 --watch-per-stream=100 --watched-key-total=10 --key-space-size=10 --put-total=2000"},
}

var toolTotal = regexp.MustCompile(`-total=\d{4,}`)

// scaleTotal multiplies the number of requests in a command line by share. It leaves totals below
// 1,000 unchanged, because those are not request counts (for example, --watched-key-total).
func scaleTotal(args string, share float64) string {
	return toolTotal.ReplaceAllStringFunc(args, func(flag string) string {
		total, _ := strconv.Atoi(strings.TrimPrefix(flag, "-total="))
		return fmt.Sprintf("-total=%.0f", max(1, float64(total)*share))
	})
}

var toolRate = regexp.MustCompile(`(?s)Total:\s+([0-9.]+) secs.*?Requests/sec:\s+([0-9.]+)`)

// toolSample is the result of one command. cpu is the members' CPU time for all operations.
type toolSample struct {
	rate, operations float64
	cpu              time.Duration
}

// parseToolOutput extracts the rate and number of requests from the output of etcd's benchmark
// tool. The txn-mixed command reports reads and writes separately, so they are added. For the watch
// command, it counts the events.
func parseToolOutput(out string) (s toolSample, err error) {
	if _, errs, failed := strings.Cut(out, "Error distribution:"); failed {
		return s, fmt.Errorf("requests have failed: %.500s", strings.TrimSpace(errs))
	}
	if _, events, ok := strings.Cut(out, "Watch events summary:"); ok {
		out = events
	}
	for _, match := range toolRate.FindAllStringSubmatch(out, -1) {
		var seconds, rate float64
		if _, err := fmt.Sscan(match[1]+" "+match[2], &seconds, &rate); err != nil {
			return s, err
		}
		s.rate, s.operations = s.rate+rate, s.operations+rate*seconds
	}
	if s.operations == 0 {
		return s, errors.New("the tool has reported no rate")
	}
	return s, nil
}

// measureEtcdTool runs each of toolCommands against every system, through all members.
func measureEtcdTool(ctx context.Context, o *options, r *report, members int) error {
	stores := *o
	stores.systems = o.stores()
	stores.direct, stores.stock = false, true
	systems, err := startAll(ctx, &stores, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	for _, c := range toolCommands {
		c.args = scaleTotal(c.args, o.toolShare)
		columns := []column[toolSample]{
			{c.name + ", per second", func(s toolSample) float64 { return s.rate }, true},
			{c.name + ", CPU, µs", func(s toolSample) float64 { return float64(s.cpu.Microseconds()) / s.operations }, true},
		}
		rates, err := sampleRounds(ctx, o, systems, columns, func(_ int, s *system) (toolSample, error) { return s.runTool(ctx, o, c.args) })
		if err != nil {
			return err
		}
		addTable(r, fmt.Sprintf("`benchmark %s`, %d members, medians of %d:", c.args, members, len(rates[0])), systems, rates, columns)
	}
	return nil
}

func (s *system) runTool(ctx context.Context, o *options, command string) (sample toolSample, err error) {
	before, err := s.cpuTime()
	if err != nil {
		return sample, err
	}
	args := append([]string{"--endpoints=" + strings.Join(s.cluster.Endpoints(), ",")}, strings.Fields(command)...)
	out, err := exec.CommandContext(ctx, o.etcdTool, args...).CombinedOutput()
	if err != nil {
		return sample, fmt.Errorf("benchmark %s: %w: %s", command, err, out[max(len(out)-500, 0):])
	}
	if sample, err = parseToolOutput(string(out)); err != nil {
		return sample, err
	}
	after, err := s.cpuTime()
	sample.cpu = after - before
	return sample, err
}
