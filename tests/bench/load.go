package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/direct"
)

// rangeKeys is the number of keys that each request of the range benchmark reads.
const rangeKeys = 1000

// watchWriters is the number of concurrent writers in a watch benchmark with more than one watcher.
const watchWriters = 10

// cell is one benchmark case: an operation with a number of clients, connections and members.
type cell struct {
	op      string // put, get, range, watch or one of the transactions
	clients int    // concurrent requests, or watches in the watch cells
	conns   int    // connections (HTTP/2) that the clients share, spread evenly over the members
	members int
	size    string // value size, in cells that compare value sizes
	memory  bool   // the cell measures memory instead of speed
	// floor is the minimum ratio of kvd's throughput to etcd's with 100 clients or more. 0 selects
	// the default ratio of 1, and noFloor disables the check.
	floor float64
}

// name returns the name of the benchmark case, as shown in reports.
func (c cell) name() string {
	if c.memory {
		return "memory"
	}
	return strings.TrimSpace(c.op + " " + c.size)
}

func (c cell) String() string {
	return fmt.Sprintf("%s, %d clients on %d connections, %d members", c.name(), c.clients, c.conns, c.members)
}

// loadConfig holds the load settings that all benchmark cases share.
type loadConfig struct {
	keys       int
	valueBytes int
	// values is the pool of values to load and put, each of valueBytes. If it is empty, the loaded
	// values repeat one byte, and puts write random bytes.
	values [][]byte
	// versions is how often each key was written before anything is measured.
	versions int
	// cut returns a shard split key such that the given fraction of all keys sorts before it. cut
	// is nil if the benchmark uses the default keys, which benchKey generates.
	cut func(share float64) string
	// bulk is set for stores with very many keys. Large transactions load the keys into pre-split
	// shards, and the values are JSON-like documents, so that disk usage is realistic.
	bulk     bool
	warmup   time.Duration
	duration time.Duration
	// rate is the number of requests per second and member, or 0 for no limit.
	rate int
}

// every returns the interval between the requests of one client, or 0 if there is no rate limit.
func (l loadConfig) every(c cell) time.Duration {
	if l.rate == 0 {
		return 0
	}
	return time.Duration(c.clients) * time.Second / time.Duration(l.rate*c.members)
}

// result holds the measurements taken by the load generator.
type result struct {
	ops     int64
	errors  int64
	err     error // the first error
	elapsed time.Duration
	hist    histogram
}

// window is the measurement period. Only operations that finish inside it are counted.
type window struct{ start, end time.Time }

func (w window) holds(t time.Time) bool { return !t.Before(w.start) && t.Before(w.end) }

// runLoad sends the requests of benchmark case c to the endpoints. It calls begin at the start of
// the measurement period, after the warm-up, and calls end when the period is over.
func runLoad(ctx context.Context, endpoints []string, s *system, c cell, cfg loadConfig, begin, end func() error) (*result, error) {
	conns, closeConns, err := s.connect(endpoints, c.conns)
	if err != nil {
		return nil, err
	}
	defer closeConns()
	if c.op == "watch" {
		return runWatch(ctx, endpoints, dial(s.tls), conns, c, cfg, begin, end)
	}
	workers := make([]*worker, c.clients)
	for i := range workers {
		workers[i] = newWorker(c.op, conns[i%len(conns)], cfg, uint64(i))
	}
	start := time.Now().Add(cfg.warmup)
	win := window{start, start.Add(cfg.duration)}
	ctx, cancel := context.WithDeadline(ctx, win.end.Add(15*time.Second))
	defer cancel()
	results := make([]result, c.clients)
	var wg sync.WaitGroup
	for i, w := range workers {
		wg.Go(func() { w.run(ctx, win, cfg.every(c), &results[i]) })
	}
	if err := atEdges(ctx, win, begin, end); err != nil {
		cancel()
		wg.Wait()
		return nil, err
	}
	wg.Wait()
	return merge(results, cfg), nil
}

// atEdges calls begin at the start of the measurement period win, and calls end when it is over.
func atEdges(ctx context.Context, win window, begin, end func() error) error {
	for _, edge := range []struct {
		at   time.Time
		hook func() error
	}{{win.start, begin}, {win.end, end}} {
		select {
		case <-time.After(time.Until(edge.at)):
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := edge.hook(); err != nil {
			return err
		}
	}
	return nil
}

func merge(results []result, cfg loadConfig) *result {
	sum := &result{elapsed: cfg.duration}
	for i := range results {
		sum.ops += results[i].ops
		sum.errors += results[i].errors
		if sum.err == nil {
			sum.err = results[i].err
		}
		sum.hist.merge(&results[i].hist)
	}
	return sum
}

// connector opens a total of n connections to the members.
type connector func(endpoints []string, n int) (conns []*grpc.ClientConn, closeAll func(), err error)

// dial returns a connector that opens standard etcd clients, each connected to one member.
func dial(secure *tls.Config) connector {
	return func(endpoints []string, n int) ([]*grpc.ClientConn, func(), error) {
		each := make([][]string, n)
		for i := range n {
			each[i] = []string{endpoints[i%len(endpoints)]}
		}
		return dialEach(clientv3.New, secure, each)
	}
}

// dialDirect returns a connector for kvd's own client (package direct), which sends each request
// straight to the owner of the key's shard. Each client connects to all members.
func dialDirect(secure *tls.Config) connector {
	return func(endpoints []string, n int) ([]*grpc.ClientConn, func(), error) {
		return dialEach(direct.New, secure, slices.Repeat([][]string{endpoints}, max(1, n/len(endpoints))))
	}
}

// dialEach makes a client for each list of endpoints.
func dialEach(connect func(clientv3.Config) (*clientv3.Client, error), secure *tls.Config, each [][]string,
) (conns []*grpc.ClientConn, closeAll func(), err error) {
	var clients []*clientv3.Client
	closeAll = func() {
		for _, c := range clients {
			c.Close()
		}
	}
	for _, endpoints := range each {
		c, err := connect(clientv3.Config{
			Endpoints: endpoints,
			TLS:       secure,
			Logger:    zap.NewNop(),
			DialOptions: []grpc.DialOption{
				grpc.WithReadBufferSize(64 << 10),
				grpc.WithWriteBufferSize(64 << 10),
				grpc.WithInitialWindowSize(1 << 20),
				grpc.WithInitialConnWindowSize(16 << 20),
			},
		})
		if err != nil {
			closeAll()
			return nil, nil, fmt.Errorf("connecting: %w", err)
		}
		clients = append(clients, c)
		conns = append(conns, c.ActiveConnection())
	}
	return conns, closeAll, nil
}

// worker is one client, with one request in flight at a time.
type worker struct {
	conn    *grpc.ClientConn
	method  string
	request *frame
	keyAt   int
	endAt   int
	// values is the pool from which each put copies a value into the request, at offset valueAt. It
	// is empty if the value never changes.
	values  [][]byte
	valueAt int
	// For a transaction, the field more holds the byte offsets of the second and later keys in the
	// encoded request. The field step is the difference between the numbers of consecutive keys.
	more    []int
	step    int
	picks   int // number of choices for the first key
	atLeast int // minimum size of a valid response, in bytes
	rng     *rand.Rand
	// zipf picks keys with a Zipf distribution. It is nil if all keys are equally likely.
	zipf *rand.Zipf
	// sharesFirstKey makes all transactions use the same first key, so that they conflict.
	sharesFirstKey bool
}

func newWorker(op string, conn *grpc.ClientConn, cfg loadConfig, seed uint64) *worker {
	w := &worker{conn: conn, picks: cfg.keys, rng: rand.New(rand.NewPCG(seed, 7))}
	switch op {
	case "put", "put-hot", "put-zipf":
		if op == "put-hot" {
			w.picks = 1
		} else if op == "put-zipf" {
			w.zipf = rand.NewZipf(w.rng, zipfExponent, 1, uint64(cfg.keys-1))
		}
		w.method = etcdserverpb.KV_Put_FullMethodName
		value := make([]byte, cfg.valueBytes)
		for i := 0; i < len(value) && len(cfg.values) == 0; i++ {
			value[i] = byte(w.rng.Uint32())
		}
		w.request, w.keyAt, w.valueAt = putFrame(benchKey(0), value)
		w.values, w.atLeast = cfg.values, 1
	case "get":
		w.method = etcdserverpb.KV_Range_FullMethodName
		w.request, w.keyAt, _ = rangeFrame(benchKey(0), nil)
		w.atLeast = cfg.valueBytes
	case "range":
		w.method = etcdserverpb.KV_Range_FullMethodName
		w.request, w.keyAt, w.endAt = rangeFrame(benchKey(0), benchKey(0))
		w.atLeast = rangeKeys * cfg.valueBytes
		w.picks -= rangeKeys
	default:
		t := txnCells[op]
		w.method = etcdserverpb.KV_Txn_FullMethodName
		w.request, w.more = txnFrame(t.keys, cfg.valueBytes)
		w.keyAt, w.more = w.more[0], w.more[1:]
		w.atLeast = 1
		w.step = 1
		if t.far {
			w.step = cfg.keys / t.keys
		}
		w.picks -= (t.keys - 1) * w.step
		w.sharesFirstKey = op == "txn-hot"
	}
	return w
}

// txnCells describes the benchmarks of transactions that put several keys. If the field far is set,
// the keys are spread over the whole store. Otherwise they are adjacent, so kvd has them in one
// shard. In the benchmark txn-hot, all transactions have the same first key.
var txnCells = map[string]struct {
	keys int
	far  bool
}{
	"txn-near2": {2, false},
	"txn-far2":  {2, true},
	"txn-hot":   {2, true},
	"txn-near8": {8, false},
	"txn-far8":  {8, true},
}

const (
	// zipfExponent is the skew of the Zipf key distribution. The hottest of 50,000 keys gets 14% of
	// the requests.
	zipfExponent = 1.1
	// zipfStride is a prime by which each Zipf-distributed key number is multiplied. That spreads
	// the hottest keys over all shards.
	zipfStride = 1_000_003
)

// pick returns the number of the next request's key.
func (w *worker) pick() int {
	if w.zipf != nil {
		return int(w.zipf.Uint64() * zipfStride % uint64(w.picks))
	}
	return w.rng.IntN(w.picks)
}

func (w *worker) run(ctx context.Context, win window, every time.Duration, r *result) {
	codec := grpc.ForceCodecV2(wireCodec{})
	var reply answer
	now := time.Now()
	due := now
	if every > 0 {
		due = now.Add(time.Duration(w.rng.Int64N(int64(every))))
	}
	for now.Before(win.end) {
		if every > 0 {
			time.Sleep(time.Until(due))
			due, now = due.Add(every), time.Now()
		}
		n := w.pick()
		if !w.sharesFirstKey {
			setKey(w.request.bytes[w.keyAt:], n)
		}
		if w.endAt > 0 {
			setKey(w.request.bytes[w.endAt:], n+rangeKeys)
		}
		for i, at := range w.more {
			setKey(w.request.bytes[at:], n+(i+1)*w.step)
		}
		if len(w.values) > 0 {
			copy(w.request.bytes[w.valueAt:], w.values[w.rng.IntN(len(w.values))])
			now = time.Now() // do not time the copy of a large value
		}
		began := now
		err := w.conn.Invoke(ctx, w.method, w.request, &reply, codec)
		now = time.Now()
		if err == nil && reply.size < w.atLeast {
			err = fmt.Errorf("%s: an answer of %d bytes, at least %d expected", w.method, reply.size, w.atLeast)
		}
		if err != nil {
			r.errors++
			if r.err == nil {
				r.err = err
			}
			if ctx.Err() != nil {
				return
			}
			continue
		}
		if win.holds(now) {
			r.ops++
			r.hist.add(now.Sub(began))
		}
	}
}

const (
	keyPrefix = "bench/"
	// keyLen is the length of every key.
	keyLen = len(keyPrefix) + 8
)

func benchKey(n int) []byte { return fmt.Appendf(nil, keyPrefix+"%08d", n) }

// setKey overwrites the digits of an encoded key in place.
func setKey(b []byte, n int) {
	for i := len(keyPrefix) + 7; i >= len(keyPrefix); i-- {
		b[i] = byte('0' + n%10)
		n /= 10
	}
}

// In the watch benchmark, each value begins with a header: the time of the put (nanoseconds since
// fanout.base), the writer's number and the run's ID. These are the offsets of those fields.
const (
	stampAt  = 0
	writerAt = 8
	runAt    = 12
	headSize = 20
)

// fanout tracks how many watchers have yet to receive each writer's current put.
type fanout struct {
	base    time.Time
	run     uint64
	writers []underway
}

// underway tracks the delivery of one writer's current put to the watchers.
type underway struct {
	missing atomic.Int64 // watchers that have not seen it
	seen    chan struct{}
	_       [64]byte // keeps writers on cache lines of their own
}

// runWatch opens c.clients watches over all keys. Each writer puts a random key and waits until
// every watcher has received it before the next put. One operation is one event delivered to one
// watcher, and its latency is measured from the start of the put.
func runWatch(ctx context.Context, endpoints []string, connect connector, conns []*grpc.ClientConn, c cell, cfg loadConfig,
	begin, end func() error,
) (*result, error) {
	if cfg.valueBytes < headSize {
		return nil, fmt.Errorf("watch cells need values of at least %d bytes", headSize)
	}
	writers := watchWriters
	if c.clients == 1 {
		writers = 1
	}
	putConns, closeConns, err := connect(endpoints, min(writers, len(endpoints)))
	if err != nil {
		return nil, err
	}
	defer closeConns()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	f := &fanout{base: time.Now(), run: rand.Uint64(), writers: make([]underway, writers)}
	for i := range f.writers {
		f.writers[i].seen = make(chan struct{}, 1)
	}
	var streams []*watchStream
	for i, conn := range conns {
		watches := c.clients / len(conns)
		if i < c.clients%len(conns) {
			watches++
		}
		s, err := openWatches(ctx, conn, watches, f)
		if err != nil {
			return nil, err
		}
		streams = append(streams, s)
	}

	start := time.Now().Add(cfg.warmup)
	win := window{start, start.Add(cfg.duration)}
	var receivers, putters sync.WaitGroup
	for _, s := range streams {
		receivers.Go(func() { s.receive(ctx, win) })
	}
	putErrs := make([]error, writers)
	for i := range writers {
		w := newWorker("put", putConns[i%len(putConns)], cfg, uint64(i))
		putters.Go(func() { putErrs[i] = f.write(ctx, w, i, int64(c.clients), win, cfg) })
	}
	err = atEdges(ctx, win, begin, end)
	if err != nil {
		cancel()
	}
	putters.Wait()
	cancel()
	receivers.Wait()
	if err != nil {
		return nil, err
	}
	var results []result
	for _, s := range streams {
		results = append(results, s.result)
	}
	sum := merge(results, cfg)
	for _, err := range putErrs {
		if err != nil {
			sum.errors++
			sum.err = errors.Join(sum.err, err)
		}
	}
	return sum, nil
}

// write runs one writer of the watch benchmark. After each put, it waits until all watchers have
// received the event.
func (f *fanout) write(ctx context.Context, w *worker, id int, watchers int64, win window, cfg loadConfig) error {
	codec := grpc.ForceCodecV2(wireCodec{})
	request, keyAt, valueAt := putFrame(benchKey(0), make([]byte, cfg.valueBytes))
	value := request.bytes[valueAt:]
	binary.LittleEndian.PutUint32(value[writerAt:], uint32(id))
	binary.LittleEndian.PutUint64(value[runAt:], f.run)
	var reply answer
	me := &f.writers[id]
	for {
		setKey(request.bytes[keyAt:], w.rng.IntN(w.picks))
		began := time.Since(f.base)
		binary.LittleEndian.PutUint64(value[stampAt:], uint64(began))
		me.missing.Store(watchers)
		if err := w.conn.Invoke(ctx, w.method, request, &reply, codec); err != nil {
			return fmt.Errorf("put under watch: %w", err)
		}
		select {
		case <-me.seen:
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Until(win.end.Add(10 * time.Second))):
			return fmt.Errorf("%d of %d watchers did not see a put", me.missing.Load(), watchers)
		}
		if time.Now().After(win.end) {
			return nil
		}
	}
}

// watchStream is a gRPC stream that carries several watches.
type watchStream struct {
	stream grpc.ClientStream
	fanout *fanout
	result result
}

// openStream opens a stream for watches.
func openStream(ctx context.Context, conn *grpc.ClientConn) (grpc.ClientStream, error) {
	desc := &grpc.StreamDesc{StreamName: "Watch", ServerStreams: true, ClientStreams: true}
	stream, err := conn.NewStream(ctx, desc, etcdserverpb.Watch_Watch_FullMethodName, grpc.ForceCodecV2(wireCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return nil, fmt.Errorf("opening a watch stream: %w", err)
	}
	return stream, nil
}

// openWatches creates watches on one stream and waits until the server has created all.
func openWatches(ctx context.Context, conn *grpc.ClientConn, watches int, f *fanout) (*watchStream, error) {
	stream, err := openStream(ctx, conn)
	if err != nil {
		return nil, err
	}
	for range watches {
		if err := stream.SendMsg(watchFrame([]byte(keyPrefix), []byte("bench0"))); err != nil {
			return nil, fmt.Errorf("creating a watch: %w", err)
		}
	}
	s := &watchStream{stream: stream, fanout: f}
	for created := 0; created < watches; {
		w := watchBatch{event: func(int64, []byte) {}}
		if err := stream.RecvMsg(&w); err != nil {
			return nil, fmt.Errorf("creating a watch: %w", err)
		}
		if w.cancel {
			return nil, fmt.Errorf("creating a watch: cancelled: %s", w.reason)
		}
		if w.created {
			created++
		}
	}
	return s, nil
}

func (s *watchStream) receive(ctx context.Context, win window) {
	var batch watchBatch
	batch.event = func(_ int64, value []byte) {
		if len(value) < headSize || binary.LittleEndian.Uint64(value[runAt:]) != s.fanout.run {
			return // the last puts of an earlier run
		}
		if win.holds(batch.at) {
			s.result.ops++
			s.result.hist.add(batch.at.Sub(s.fanout.base) - time.Duration(binary.LittleEndian.Uint64(value[stampAt:])))
		}
		w := &s.fanout.writers[binary.LittleEndian.Uint32(value[writerAt:])]
		if w.missing.Add(-1) == 0 {
			w.seen <- struct{}{}
		}
	}
	for {
		err := s.stream.RecvMsg(&batch)
		if err == nil && batch.cancel {
			err = fmt.Errorf("watch cancelled: %s", batch.reason)
		}
		if err != nil {
			if ctx.Err() == nil {
				s.result.errors++
				s.result.err = err
			}
			return
		}
	}
}
