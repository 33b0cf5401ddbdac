package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	cornerPrefix = "corner/"
	// An operation that changes nothing is repeated for cornerTime, within these limits.
	cornerTime       = 150 * time.Millisecond
	minCornerRepeats = 3
	maxCornerRepeats = 100
	// followerTime lets the followers finish an operation before their CPU time is read.
	followerTime = 20 * time.Millisecond
)

// cornerInput is the content of the store on which the operations are timed. Each key has two
// versions, and all keys share one lease.
type cornerInput struct {
	name             string
	keys, valueBytes int
}

var cornerInputs = []cornerInput{{"small", 20, 100}, {"many", 30_000, 700}, {"large", 1_000, 20_000}}

// cornerOptions holds the flags of the corners benchmark.
type cornerOptions struct {
	inputs     []cornerInput
	operations *regexp.Regexp
}

func (o *cornerOptions) addFlags(fs *flag.FlagSet) {
	o.inputs, o.operations = cornerInputs, regexp.MustCompile("")
	fs.Func("corner-inputs", "`inputs` of the corners cell: small, many, large, or KEYSxBYTES (default small,many,large)", func(list string) error {
		o.inputs = nil
		for name := range strings.SplitSeq(list, ",") {
			in := cornerInput{name: name}
			if at := slices.IndexFunc(cornerInputs, func(in cornerInput) bool { return in.name == name }); at >= 0 {
				in = cornerInputs[at]
			} else if _, err := fmt.Sscanf(name, "%dx%d", &in.keys, &in.valueBytes); err != nil || in.keys < 1 || in.valueBytes < 1 {
				return fmt.Errorf("%q is not small, many, large, or a size such as 5000x300", name)
			}
			o.inputs = append(o.inputs, in)
		}
		return nil
	})
	fs.Func("corner-operations", "`regexp` that selects the operations of the corners cell (default all)", func(text string) (err error) {
		o.operations, err = regexp.Compile(text)
		return err
	})
}

// cornerSample is the cost of one call. wall is the time of the fastest repetition, which other
// programs have disturbed least. cpu is the mean CPU time of the members and of a command.
type cornerSample struct{ wall, cpu time.Duration }

// measureCorners times each of cornerOperations from a single client, to find the operations in
// which kvd is slower than etcd.
func measureCorners(ctx context.Context, o *options, r *report, members int) error {
	stores := *o
	stores.systems, stores.load.keys = o.stores(), leastKeys
	ops := slices.DeleteFunc(cornerOperations(), func(op corner) bool { return !o.corners.operations.MatchString(op.name) })
	if len(ops) == 0 {
		return errors.New("-corner-operations matches no operation")
	}
	systems, err := startAll(ctx, &stores, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	for _, in := range o.corners.inputs {
		took := make([][][]cornerSample, len(systems))
		for range o.pairs {
			round, err := cornerRound(ctx, o, systems, in, ops)
			if err != nil {
				return err
			}
			for i := range systems {
				took[i] = append(took[i], round[i])
			}
		}
		text := fmt.Sprintf("One client, %d members, %d keys of %d bytes; medians of %d rounds. CPU time includes commands.\n\n%s",
			members, in.keys, in.valueBytes, o.pairs, cornerTable(systems, ops, took))
		fmt.Fprintln(r.out, text)
		r.more = append(r.more, text)
	}
	return nil
}

// cornerTable has a row for each operation. took is indexed by system, round and operation.
func cornerTable(systems []*system, ops []corner, took [][][]cornerSample) string {
	etcd := slices.IndexFunc(systems, func(s *system) bool { return s.kind == kindEtcd })
	header, rows := "| operation |", make([]string, len(ops))
	for _, metric := range []column[cornerSample]{
		{name: "ms", value: func(s cornerSample) float64 { return milliseconds(s.wall) }},
		{name: "CPU ms", value: func(s cornerSample) float64 { return milliseconds(s.cpu) }},
	} {
		value := func(system, op int) float64 {
			var rounds []float64
			for _, round := range took[system] {
				rounds = append(rounds, metric.value(round[op]))
			}
			return median(rounds)
		}
		for i, s := range systems {
			header += fmt.Sprintf(" %s, %s |", s.name, metric.name)
			if etcd >= 0 && i != etcd {
				header += " x etcd |"
			}
			for op := range ops {
				rows[op] += fmt.Sprintf(" %s |", formatValue(value(i, op)))
				if etcd >= 0 && i != etcd {
					rows[op] += fmt.Sprintf(" %.2f |", value(i, op)/value(etcd, op))
				}
			}
		}
	}
	text := header + "\n| --- |" + strings.Repeat(" ---: |", strings.Count(header, "|")-2) + "\n"
	for op, row := range rows {
		text += "| " + ops[op].name + " |" + row + "\n"
	}
	return text
}

// cornerRun is one round on one system.
type cornerRun struct {
	cornerInput
	o      *options
	s      *system
	cli    *clientv3.Client
	dir    string
	values [][]byte
	// first is the revision of the input's first write, and middle that of its last first version.
	first, middle int64
	lease         clientv3.LeaseID
	// commands is the CPU time of the commands that have been run.
	commands time.Duration
	serial   int
}

// cornerRound times each operation once on each system, and returns the samples by system. The
// systems alternate after each operation and are not frozen, so that they meet the same conditions.
func cornerRound(ctx context.Context, o *options, systems []*system, in cornerInput, ops []corner) ([][]cornerSample, error) {
	runs, took := make([]*cornerRun, len(systems)), make([][]cornerSample, len(systems))
	for i, s := range systems {
		runs[i] = &cornerRun{cornerInput: in, o: o, s: s, values: objects(in.valueBytes)}
		defer runs[i].close()
	}
	onAll := func(step cornerFunc) error {
		var wg sync.WaitGroup
		errs := make([]error, len(runs))
		for i, c := range runs {
			wg.Go(func() { errs[i] = step(c, ctx) })
		}
		wg.Wait()
		return errors.Join(errs...)
	}
	if err := onAll((*cornerRun).open); err != nil {
		return nil, err
	}
	for _, op := range ops {
		if op.prepare != nil {
			if err := onAll(op.prepare); err != nil {
				return nil, fmt.Errorf("preparing %s: %w", op.name, err)
			}
		}
		for i, c := range runs {
			sample, err := c.measure(ctx, op)
			if err != nil {
				return nil, fmt.Errorf("%s: %s, input %s: %w", c.s.name, op.name, in.name, err)
			}
			took[i] = append(took[i], sample)
		}
	}
	return took, onAll((*cornerRun).clear)
}

// open connects to one member and writes the input.
func (c *cornerRun) open(ctx context.Context) error {
	if err := c.s.thaw(ctx); err != nil {
		return err
	}
	endpoints, err := c.s.endpoints(ctx, c.o.viaLeader)
	if err != nil {
		return err
	}
	if c.cli, err = c.s.cluster.Client(c.s.cluster.Members[slices.Index(c.s.cluster.Endpoints(), endpoints[0])]); err != nil {
		return err
	}
	if c.dir, err = os.MkdirTemp(c.o.dir, "corners-"); err != nil {
		return err
	}
	return errors.Join(c.load(ctx, 2), c.s.settle(ctx))
}

func (c *cornerRun) close() {
	if c.cli != nil {
		c.cli.Close()
	}
	os.RemoveAll(c.dir)
}

func (c *cornerRun) measure(ctx context.Context, op corner) (out cornerSample, err error) {
	before, err := c.cpu()
	if err != nil {
		return out, err
	}
	var times []time.Duration
	least, most := minCornerRepeats, maxCornerRepeats
	if op.prepare != nil {
		least, most = 1, 1
	}
	for start := time.Now(); len(times) < least || len(times) < most && time.Since(start) < cornerTime; {
		began := time.Now()
		if err := op.run(c, ctx); err != nil {
			return out, err
		}
		times = append(times, time.Since(began))
	}
	after, err := c.cpu()
	return cornerSample{slices.Min(times), (after - before) / time.Duration(len(times))}, err
}

// cpu returns the CPU time of the members and the commands so far.
func (c *cornerRun) cpu() (time.Duration, error) {
	time.Sleep(followerTime)
	members, err := c.s.cpuTime()
	return members + c.commands, err
}

func (c *cornerRun) key(i int) string { return fmt.Sprintf("%s%08d", cornerPrefix, i) }

func (c *cornerRun) value() string {
	c.serial++
	return string(c.values[c.serial%len(c.values)])
}

// batch returns the number of the input's keys that one transaction can write.
func (c *cornerRun) batch() int { return min(100, c.keys, max(1, bulkBytes/(c.valueBytes+2*keyLen))) }

// putBatch writes the keys from first on in one transaction.
func (c *cornerRun) putBatch(ctx context.Context, first int) (revision int64, err error) {
	var ops []clientv3.Op
	for i := first; i < min(first+c.batch(), c.keys); i++ {
		ops = append(ops, clientv3.OpPut(c.key(i), c.value(), clientv3.WithLease(c.lease)))
	}
	resp, err := c.cli.Txn(ctx).Then(ops...).Commit()
	if err != nil {
		return 0, err
	}
	return resp.Header.Revision, nil
}

// load writes the given number of versions of each key, with a new lease.
func (c *cornerRun) load(ctx context.Context, versions int) error {
	lease, err := c.cli.Grant(ctx, 3600)
	if err != nil {
		return err
	}
	c.lease, c.first = lease.ID, 0
	for version := range versions {
		for first := 0; first < c.keys; first += c.batch() {
			revision, err := c.putBatch(ctx, first)
			if err != nil {
				return fmt.Errorf("loading keys: %w", err)
			}
			if c.first == 0 {
				c.first = revision
			}
			if version == 0 {
				c.middle = revision
			}
		}
	}
	return nil
}

// clear removes the input and its history, so that every round starts alike.
func (c *cornerRun) clear(ctx context.Context) error {
	if _, err := c.cli.Delete(ctx, cornerPrefix, clientv3.WithPrefix()); err != nil {
		return err
	}
	if err := c.compact(ctx); err != nil {
		return err
	}
	for _, m := range c.s.cluster.Members {
		if _, err := c.cli.Defragment(ctx, m.ClientURL); err != nil {
			return err
		}
	}
	return nil
}
