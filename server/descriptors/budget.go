package descriptors

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
)

// What a member has open, measured with /proc/PID/fd.
const (
	// process is for listeners, locks, the log, the runtime and the raft log.
	process = 24
	// store is for one replica, or the placement group's: its lock and manifest, a table and a
	// file of values that are being written, and a directory that is being synced.
	store = 5
	// seed is what a split has open while it makes the new shard's store.
	seed = 32
	// link is for the connections with one other member, in both directions.
	link = 8
	// spares are held in reserve.
	spares = 8

	// monitors are the connections to ports for metrics, and strangers those to the peer port
	// beyond what the known members need: of new members, and of those that connect again.
	monitors  = 16
	strangers = 8
	// minClients is the number of client connections that another shard must leave.
	minClients = 8
)

const (
	maxTables    = 4096
	maxLogTables = 1000
	maxSeeds     = 64
	// waitTimeout is how long a store waits for a descriptor, and pollInterval how often it checks.
	waitTimeout  = 30 * time.Second
	pollInterval = 50 * time.Millisecond
	// reservationTTL is how long descriptors stay reserved for a shard that is not opened.
	reservationTTL = 10 * time.Second
	// logInterval is how often rejected connections are logged.
	logInterval = time.Minute
)

// advice is how to get more.
const advice = "raise the open file limit (ulimit -n, or LimitNOFILE= in a systemd service)"

// Config configures a Budget.
type Config struct {
	// Limit is the number of descriptors that the process may have. The Go runtime has raised the
	// soft limit to the hard one.
	Limit int
	// Stores is how many stores there will be at the start.
	Stores int
	// Open is how many stores are open, Others how many other members there are.
	Open, Others func() int
	Logger       *zap.Logger
}

// Budget divides the file descriptors among their users. It is safe for concurrent use.
type Budget struct {
	cfg Config
	// Tables bounds the tables that the shards' stores keep open, LogTables those of the raft log,
	// and Seeds the stores that splits make at a time.
	Tables, LogTables, Seeds int

	clients, monitors share
	monitored         monitored
	peers             notice

	mu struct {
		sync.Mutex
		spare []*os.File
		// since is when the last spare one was given; zero while there are some.
		since time.Time
	}
	crowded  notice
	promised reservations
	// opened means that the stores of the start are open.
	opened atomic.Bool
}

// stores is how many stores are open, or soon will be.
func (b *Budget) stores() int {
	n := b.cfg.Open()
	switch {
	case b.opened.Load():
	case n < b.cfg.Stores:
		return b.cfg.Stores
	default:
		b.opened.Store(true)
	}
	return n
}

// share is a kind of connections.
type share struct {
	open   atomic.Int64
	refuse notice
}

// Limit is the number of descriptors that the process may have.
func Limit() (int, error) {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return 0, fmt.Errorf("limit of open files: %w", err)
	}
	return int(min(l.Cur, 1<<30)), nil
}

// New shares out what there is. It fails if that cannot even hold the stores that there are.
func New(cfg Config) (*Budget, error) {
	// The minimum, without descriptors for anything else.
	if need := process + (store-2)*cfg.Stores; need > cfg.Limit {
		return nil, fmt.Errorf("this member has %d shards, which need at least %d file descriptors, but its limit is %d: %s",
			max(cfg.Stores-1, 0), need, cfg.Limit, advice)
	}
	b := &Budget{cfg: cfg}
	left := cfg.Limit - process - store*cfg.Stores - link*cfg.Others() - monitors - strangers - spares
	// Tables are opened again when they are needed, so few of them do where there are few
	// descriptors.
	b.Tables = min(max(left/8, left-2*maxTables, 8), maxTables)
	b.LogTables = min(max(left/32, 4), maxLogTables)
	b.Seeds = min(max(left/1024, 1), maxSeeds)
	b.refill()
	if most := b.maxClients(0); most <= minClients {
		cfg.Logger.Warn("the file descriptor limit is low: "+advice, zap.Int("limit", cfg.Limit), zap.Int("client-connections", most))
	}
	return b, nil
}

// maxClients returns the limit on client connections if there were more additional stores.
func (b *Budget) maxClients(more int) int {
	left := b.cfg.Limit - process - store*(b.stores()+more) - link*b.cfg.Others() - monitors - strangers - spares
	return max(left-b.Tables-b.LogTables-seed*b.Seeds, 0)
}

// Shard returns an error if there are too few descriptors for another shard. Otherwise it reserves
// them for a while, because other calls may come before that shard's store is open.
func (b *Budget) Shard() error {
	b.promised.Lock()
	defer b.promised.Unlock()
	kept := b.promised.count(b.stores())
	most, open := b.maxClients(kept+1), b.clients.open.Load()
	if most >= max(int(open), minClients) && b.refill() {
		b.promised.at = append(b.promised.at, time.Now())
		return nil
	}
	return fmt.Errorf("there are no file descriptors for another shard: %d shards and %d client connections share a limit of %d; "+
		"%s, or close connections",
		max(b.stores()-1, 0), open, b.cfg.Limit, advice)
}

// reservations are the shards that have descriptors reserved but no open store yet.
type reservations struct {
	sync.Mutex
	at []time.Time
	// open is the number of open stores at the last count.
	open int
}

// count returns the number of active reservations, given the number of open stores.
func (p *reservations) count(open int) int {
	came := max(open-p.open, 0)
	p.open = open
	p.at = slices.DeleteFunc(p.at[min(came, len(p.at)):], func(at time.Time) bool { return time.Since(at) >= reservationTTL })
	return len(p.at)
}

// refill takes spare descriptors until there are enough. It returns false if there are not.
func (b *Budget) refill() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.mu.spare) < spares {
		f, err := os.Open(os.DevNull)
		if err != nil {
			return false
		}
		b.mu.spare = append(b.mu.spare, f)
	}
	b.mu.since = time.Time{}
	return true
}

// give sets a spare descriptor free. It returns false if there is none.
func (b *Budget) give() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := len(b.mu.spare)
	if n == 0 {
		return false
	}
	// Nothing was written to it.
	_ = b.mu.spare[n-1].Close()
	b.mu.spare = b.mu.spare[:n-1]
	b.mu.since = time.Now()
	return true
}

// Crowded is for a store that could not open a file: it returns true when it may try again.
func (b *Budget) Crowded() bool {
	if n, ok := b.crowded.due(); ok {
		b.cfg.Logger.Warn("the store ran out of file descriptors: "+advice, zap.Int("limit", b.cfg.Limit), zap.Uint64("times", n))
	}
	if b.give() {
		return true
	}
	b.mu.Lock()
	since := b.mu.since
	b.mu.Unlock()
	if time.Since(since) >= waitTimeout {
		return false
	}
	time.Sleep(pollInterval)
	return true
}

// Close gives up the spare descriptors.
func (b *Budget) Close() {
	for b.give() {
	}
}

// Stats are counts for monitoring.
type Stats struct {
	// Clients are the connections that clients have, and MostClients those that they may have.
	Clients, MostClients int
	// Refused counts the connections of all kinds that were turned away.
	Refused uint64
}

// Stats reads the counts.
func (b *Budget) Stats() Stats {
	return Stats{
		Clients: int(b.clients.open.Load()), MostClients: b.maxClients(0),
		Refused: b.clients.refuse.total.Load() + b.peers.total.Load() + b.monitors.refuse.total.Load(),
	}
}

// notice counts events and rate limits their log messages.
type notice struct {
	total atomic.Uint64
	mu    sync.Mutex
	told  uint64
	at    time.Time
}

// due counts one more. It returns how many there were since it was last due.
func (n *notice) due() (since uint64, ok bool) {
	total := n.total.Add(1)
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.at.IsZero() && time.Since(n.at) < logInterval {
		return 0, false
	}
	since = total - n.told
	n.told, n.at = total, time.Now()
	return since, true
}

func isCrowded(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}
