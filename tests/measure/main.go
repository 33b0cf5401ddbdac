package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/tests/cluster"
)

// command is a subcommand that runs one measurement. Its setup function registers the subcommand's
// flags, and returns the function to run after they are parsed. setup receives a pointer to the
// cluster options, in which main sets the path of the server binary.
type command struct {
	name, summary string
	setup         func(*cluster.Options) func(context.Context) error
}

var commands = []command{
	{"bystanders", "the effect of stalled transactions on other requests", bystanders},
	{"capacity", "a store that outgrows every member, loses a disk and is restored", capacity},
	{"churn", "CPU time, disk space and memory of one store under the writes of Kubernetes", churn},
	{"failures", "how long each kind of request fails after a member has failed, next to etcd", failures},
	{"leases", "many leases that expire at once", leases},
	{"manyshards", "start-up time, resource use and failover with 1,000 shards", manyShards},
	{"manytenants", "resource use, noisy neighbors and restarts with 1,000 tenants", manyTenants},
	{"operations", "errors and latency during planned operations", operations},
	{"pods", "disk space, memory and put rate of one member that stores Kubernetes pods", storePods},
	{"soak", "rounds of random faults with a checked history", soak},
	{"splits", "how long splits delay watch events", splits},
	{"standby", "a standby's lag, its load on etcd, and the cost of 100 idle standbys", standby},
}

func main() {
	i := slices.IndexFunc(commands, func(c command) bool { return len(os.Args) > 1 && c.name == os.Args[1] })
	if i < 0 {
		fmt.Fprintln(os.Stderr, "Usage: measure NAME [flags]\n\nMeasurements:")
		for _, c := range commands {
			fmt.Fprintf(os.Stderr, "  %-12s %s\n", c.name, c.summary)
		}
		os.Exit(2)
	}
	c, opts := commands[i], &cluster.Options{Members: 3}
	flag.StringVar(&opts.Binary, "kvd", "bin/kvd", "the kvd `binary`")
	flag.Func("args", "extra member `flags`, separated by spaces, e.g. --log-level=debug", func(args string) error {
		opts.Args = strings.Fields(args)
		return nil
	})
	run := c.setup(opts)
	_ = flag.CommandLine.Parse(os.Args[2:]) // exits on an error
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", c.name, err)
		os.Exit(1)
	}
}

// adminFlags registers the flags -dir, -members and -kvctl, for the measurements that run kvctl
// commands against one cluster. It returns the value of -kvctl.
func adminFlags(opts *cluster.Options, members int) (kvctl *string) {
	flag.StringVar(&opts.Dir, "dir", "", "`directory` in which to keep data and logs (default: a temporary one)")
	flag.IntVar(&opts.Members, "members", members, "number of members")
	return flag.String("kvctl", "bin/kvctl", "the kvctl `binary`")
}

// sizeFlag registers a flag whose value is a size such as 30GB.
func sizeFlag(name string, size int64, usage string) *int64 {
	flag.Func(name, fmt.Sprintf("%s (default %s)", usage, humanize.Bytes(uint64(size))), func(text string) error {
		n, err := humanize.ParseBytes(text)
		if size = int64(n); err == nil && size <= 0 {
			err = errors.New("the size must be positive")
		}
		return err
	})
	return &size
}

func logf(format string, args ...any) {
	fmt.Println(time.Now().UTC().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// header starts a Markdown table, and row adds a line to it.
func header(columns ...any) {
	fmt.Println()
	row(columns...)
	fmt.Println(strings.Repeat("|---", len(columns)) + "|")
}

func row(cells ...any) { fmt.Printf(strings.Repeat("| %v ", len(cells))+"|\n", cells...) }

// check prints whether a requirement holds, and returns an error if it does not.
func check(holds bool, format string, args ...any) error {
	what := fmt.Sprintf(format, args...)
	if holds {
		fmt.Println("yes ", what)
		return nil
	}
	fmt.Println("NO  ", what)
	return fmt.Errorf("not met: %s", what)
}

func since(began time.Time) time.Duration { return time.Since(began).Round(time.Millisecond) }
