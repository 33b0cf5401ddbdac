package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// scaleCluster is a cluster on emulated machines that serves one workload.
type scaleCluster struct {
	system
	o        *scaleOptions
	workload string
	machines []*scaleMachine
	// runs seeds the clients, so that a round does not rewrite the values of the previous round.
	runs uint64
}

// startScaleCluster starts a cluster and loads its keys. The limits apply from the start, because
// members size their worker pools by them.
func startScaleCluster(ctx context.Context, o *scaleOptions, host *scaleHost, name, workload string, members int) (_ *scaleCluster, err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	c := &scaleCluster{system: system{name: fmt.Sprintf("%s-%s-%d", workload, name, members), kind: kindKvd}, o: o, workload: workload}
	opts, server := cluster.Options{Members: members, Dir: filepath.Join(o.dir, c.name)}, o.kvd
	if name == kindEtcd {
		c.kind, server = kindEtcd, o.etcd
		opts.Args = []string{fmt.Sprint("--quota-backend-bytes=", scaleDiskBytes)}
	}
	if o.profileDir != "" {
		opts.Args = append(opts.Args, "--enable-pprof")
	}
	if server, err = exec.LookPath(server); err != nil {
		return nil, err
	}
	if server, err = filepath.Abs(server); err != nil {
		return nil, err
	}
	if opts.Binary, err = os.Executable(); err != nil {
		return nil, err
	}
	opts.Env = host.launchEnv(c.name+"-", server)
	if c.cluster, err = cluster.New(opts); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.close())
		}
	}()
	for _, m := range c.cluster.Members {
		machine, err := host.newMachine(c.name+"-"+m.Name, m.Dir, o.method, workload == diskWorkload)
		if err != nil {
			return nil, err
		}
		c.machines, m.DataDir = append(c.machines, machine), filepath.Join(machine.mount, "data")
	}
	if err := c.cluster.StartAll(ctx); err != nil {
		return nil, err
	}
	if name == kvdThreeReplicas {
		if err := c.setReplicas(ctx); err != nil {
			return nil, err
		}
	}
	return c, c.preload(ctx, loadConfig{keys: scaleKeys, valueBytes: scaleValueBytes, values: objects(scaleValueBytes)})
}

func (c *scaleCluster) setReplicas(ctx context.Context) error {
	if _, err := c.kvctl(ctx, &c.o.options, "cluster", "settings", "set", "replicas", fmt.Sprint(replicas)); err != nil {
		return err
	}
	return poll(ctx, time.Second, func() error {
		shards, err := c.cluster.Shards(ctx, c.o.kvctl)
		return errors.Join(err, probe.Settled(shards, replicas))
	})
}

func (c *scaleCluster) close() error {
	err := c.cluster.Close()
	for _, m := range c.machines {
		err = errors.Join(err, m.close())
	}
	return errors.Join(err, os.RemoveAll(c.cluster.Dir))
}

// checkRunning returns an error if a member has exited.
func (c *scaleCluster) checkRunning() error {
	for _, m := range c.cluster.Members {
		if !m.Running() {
			return fmt.Errorf("member %s exited (%v): %s\nend of its log:\n%s", m.Name, m.Process().Err(), m.Panic(), m.LogTail(2048))
		}
	}
	return nil
}

// scaleMeter adds the disks' counters to a [meter].
type scaleMeter struct {
	meter
	at         time.Time
	writtenMiB []float64
}

func (c *scaleCluster) readMeter(m *scaleMeter) error {
	m.sys, m.at = &c.system, time.Now()
	for _, machine := range c.machines {
		mib, err := machine.writtenMiB()
		if err != nil {
			return err
		}
		m.writtenMiB = append(m.writtenMiB, mib)
	}
	return m.read()
}

// measure runs one round.
func (c *scaleCluster) measure(ctx context.Context) (scaleSample, error) {
	method := c.o.method
	var before, after scaleMeter
	l, err := c.underLoad(ctx, func(l *scaleLoad) error {
		start := time.Now().Add(fromSeconds(method.WarmupSeconds))
		return atEdges(ctx, window{start, start.Add(fromSeconds(method.Seconds))},
			func() error { l.timing.Store(true); return c.readMeter(&before) },
			func() error { l.timing.Store(false); return c.readMeter(&after) })
	})
	if err != nil {
		return scaleSample{}, err
	}
	r, seconds := &l.mu.result, after.at.Sub(before.at).Seconds()
	if r.ops == 0 {
		return scaleSample{}, errors.Join(errors.New("no request succeeded in the measured time"), r.err)
	}
	used := after.server - before.server
	s := scaleSample{
		PerSecond: float64(r.ops) / seconds,
		CPUMicros: float64(used.Microseconds()) / float64(r.ops),
		MeanCPU:   used.Seconds() / seconds / method.Cores / float64(c.members()),
		HostCPU:   float64(after.busy-before.busy) / float64(max(1, after.machine-before.machine)),
		P50:       milliseconds(r.hist.quantile(0.5)),
		P90:       milliseconds(r.hist.quantile(0.9)),
		EventP50:  milliseconds(l.eventDelays.quantile(0.5)),
		Failed:    r.errors,
	}
	if r.err != nil {
		s.FirstError = r.err.Error()
	}
	for i := range c.machines {
		s.BusiestCPU = max(s.BusiestCPU, (after.members[i]-before.members[i]).Seconds()/seconds/method.Cores)
		s.BusiestDisk = max(s.BusiestDisk, (after.writtenMiB[i]-before.writtenMiB[i])/seconds/method.DiskMiB)
	}
	if c.kind == kindKvd {
		shards, err := c.cluster.Shards(ctx, c.o.kvctl, "--command-timeout=1m")
		if err != nil {
			return s, err
		}
		s.Layout = describeLayout(shards, c.cluster.Members)
	}
	return s, nil
}

// profile saves a CPU profile of each member, from a round that is not measured.
func (c *scaleCluster) profile(ctx context.Context) error {
	_, err := c.underLoad(ctx, func(*scaleLoad) error {
		ctx, cancel := context.WithTimeout(ctx, fromSeconds(c.o.method.Seconds)+time.Minute)
		defer cancel()
		errs := make([]error, c.members())
		var wg sync.WaitGroup
		for i, m := range c.cluster.Members {
			file := filepath.Join(c.o.profileDir, c.name+"-"+m.Name+".pb.gz")
			wg.Go(func() { errs[i] = fetchProfile(ctx, m, fmt.Sprint("profile?seconds=", int(c.o.method.Seconds)), file) })
		}
		wg.Wait()
		return errors.Join(errs...)
	})
	return err
}
