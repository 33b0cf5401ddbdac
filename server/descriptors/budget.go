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

// The numbers of file descriptors that a member needs, measured with /proc/PID/fd.
const (
	// process is the fixed number of file descriptors for listeners, locks, log output, the Go
	// runtime and the Raft log.
	process = 24
	// store is the number of file descriptors for the store of one shard or placement replica: its
	// lock and manifest, an SSTable and a value file that are being written, and a directory that
	// is being synced.
	store = 5
	// seed is the number of file descriptors that a shard split needs while it creates the new
	// shard's store.
	seed = 32
	// link is the number of file descriptors for the connections to and from one other member.
	link = 8
	// spares is the number of file descriptors that are held in reserve, to be released when a
	// store runs out.
	spares = 8

	// monitors is the number of file descriptors for connections to the metrics ports. extraPeers
	// is the number for additional peer connections from joining or reconnecting members.
	monitors   = 16
	extraPeers = 8
	// minClients is the number of client connections that must remain possible after a shard is
	// added.
	minClients = 8
)

const (
	// The stores keep up to maxTables files open. They also get half of the descriptors beyond
	// plentiful, up to maxExtraTables. A store has about one file per 4 MiB of large values, and an
	// open file takes about 1 KiB of memory.
	maxTables      = 4096
	plentiful      = 64 << 10
	maxExtraTables = 128 << 10

	maxLogTables = 1000
	maxSeeds     = 64
	// waitTimeout is how long a store waits for a descriptor, and pollInterval how often it checks.
	waitTimeout  = 30 * time.Second
	pollInterval = 50 * time.Millisecond
	// reservationTTL is how long file descriptors stay reserved for a new shard whose store has not
	// been opened yet.
	reservationTTL = 10 * time.Second
	// logInterval is how often rejected connections are logged.
	logInterval = time.Minute
)

// advice tells the operator how to get more file descriptors.
const advice = "raise the open file limit (ulimit -n, or LimitNOFILE= in a systemd service)"

// Config configures a Budget.
type Config struct {
	// Limit is the number of descriptors that the process may have. The Go runtime has raised the
	// soft limit to the hard one.
	Limit int
	// Stores is the number of stores that the member will open at startup.
	Stores int
	// Open returns the number of open stores. Others returns the number of other members.
	Open, Others func() int
	Logger       *zap.Logger
}

// Budget divides the process's file descriptors among stores, clients, peers and monitoring. It is
// safe for concurrent use.
type Budget struct {
	cfg Config
	// Tables limits the SSTables that the shards' stores keep open, and LogTables those of the raft
	// log. Seeds limits how many stores are created by splits at the same time.
	Tables, LogTables, Seeds int

	clients, monitors share
	monitored         monitored
	peers             notice

	mu struct {
		sync.Mutex
		spare []*os.File
		// since is when a spare descriptor was last released. It is reset when the reserve is
		// refilled.
		since time.Time
	}
	crowded  notice
	reserved reservations
	// opened is set once all the stores that were expected at startup are open.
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

// share counts the open and the rejected connections of one kind.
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

// New divides the file descriptor limit into budgets. It fails if the limit is too low for the
// existing stores.
func New(cfg Config) (*Budget, error) {
	// Fail if the limit does not even cover the process and the existing stores, before any
	// connections.
	if need := process + (store-2)*cfg.Stores; need > cfg.Limit {
		return nil, fmt.Errorf("this member has %d shards, which need at least %d file descriptors, but its limit is %d: %s",
			max(cfg.Stores-1, 0), need, cfg.Limit, advice)
	}
	b := &Budget{cfg: cfg}
	left := cfg.Limit - process - store*cfg.Stores - link*cfg.Others() - monitors - extraPeers - spares
	// Pebble reopens SSTables on demand, so a low limit on open SSTables is enough when file
	// descriptors are scarce.
	b.Tables = min(max(left/8, left-2*maxTables, 8), maxTables) + min(max(left-plentiful, 0)/2, maxExtraTables)
	b.LogTables = min(max(left/32, 4), maxLogTables)
	b.Seeds = min(max(left/1024, 1), maxSeeds)
	b.refill()
	if most := b.maxClients(0); most <= minClients {
		cfg.Logger.Warn("the file descriptor limit is low: "+advice, zap.Int("limit", cfg.Limit), zap.Int("client-connections", most))
	}
	return b, nil
}

// maxClients returns the limit on client connections, assuming the given number of additional
// stores.
func (b *Budget) maxClients(more int) int {
	left := b.cfg.Limit - process - store*(b.stores()+more) - link*b.cfg.Others() - monitors - extraPeers - spares
	return max(left-b.Tables-b.LogTables-seed*b.Seeds, 0)
}

// Shard reserves file descriptors for one more shard, or returns an error if there are too few. The
// reservation lasts until the shard's store is open, or for reservationTTL, so that other calls in
// the meantime do not count on the same descriptors.
func (b *Budget) Shard() error {
	b.reserved.Lock()
	defer b.reserved.Unlock()
	kept := b.reserved.count(b.stores())
	most, open := b.maxClients(kept+1), b.clients.open.Load()
	if most >= max(int(open), minClients) && b.refill() {
		b.reserved.at = append(b.reserved.at, time.Now())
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

// count returns how many shards still have file descriptors reserved. The parameter open is the
// number of open stores. Each store that was opened since the last call ends the oldest
// reservation, and expired reservations end too.
func (p *reservations) count(open int) int {
	came := max(open-p.open, 0)
	p.open = open
	p.at = slices.DeleteFunc(p.at[min(came, len(p.at)):], func(at time.Time) bool { return time.Since(at) >= reservationTTL })
	return len(p.at)
}

// refill opens spare descriptors until the reserve is full, and reports whether it succeeded.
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

// releaseSpare closes a spare descriptor to make it available. It returns false if none is left.
func (b *Budget) releaseSpare() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := len(b.mu.spare)
	if n == 0 {
		return false
	}
	// Ignore the error: nothing was written to this file.
	_ = b.mu.spare[n-1].Close()
	b.mu.spare = b.mu.spare[:n-1]
	b.mu.since = time.Now()
	return true
}

// Crowded is called when a store has run out of file descriptors. It releases a spare descriptor or
// waits briefly, and reports whether the store should retry.
func (b *Budget) Crowded() bool {
	if n, ok := b.crowded.due(); ok {
		b.cfg.Logger.Warn("the store ran out of file descriptors: "+advice, zap.Int("limit", b.cfg.Limit), zap.Uint64("times", n))
	}
	if b.releaseSpare() {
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

// Close closes the spare file descriptors.
func (b *Budget) Close() {
	for b.releaseSpare() {
	}
}

// Stats are counts for monitoring.
type Stats struct {
	// Clients is the number of open client connections, and MostClients is their limit.
	Clients, MostClients int
	// Refused counts the client, peer and monitoring connections that were rejected.
	Refused uint64
}

// Stats returns the current connection counts.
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

// due counts an event and reports whether to log it. since is the number of events since the last
// log message.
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

func isOutOfDescriptors(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}
