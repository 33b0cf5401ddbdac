package simulation

import (
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

const (
	// roundTrip is the round-trip time between members in these scenarios. It is longer than all
	// other costs of a request together, so latency divided by roundTrip gives the number of round
	// trips.
	roundTrip = 100 * time.Millisecond
	// roundTripTries is how often an operation runs. The fastest try counts, because the first may
	// also open a connection or renew a read lease.
	roundTripTries = 4
)

// timedOperation is a request whose round trips between members are counted.
type timedOperation struct {
	name string
	// atOwner is the expected number of round trips if the client is connected to the member that
	// owns all shards, and forwarded the number through any other of three members. With five
	// voters, the sender's vote is not enough, so a forwarded request takes one more than atOwner.
	atOwner, forwarded int
	// prepare does the untimed setup, and returns the function whose latency is measured.
	prepare func(ctx context.Context, cli *clientv3.Client) (timed func() error, _ error)
}

// The cluster has two shards, and the second one holds the lease records.
const firstShardKey, secondShardKey = "k00/timed", "k01/timed"

var timedOperations = []timedOperation{
	{"get", 1, 1, timedOp(clientv3.OpGet(firstShardKey))},
	{"failed compare", 1, 1, timedOp(failingTxn)},
	{"new watch", 1, 1, timedWatch},
	{"keep-alive", 1, 1, timedKeepAlive},
	{"put", 2, 2, timedOp(clientv3.OpPut(firstShardKey, "v"))},
	{"cross-shard transaction", 2, 2, timedOp(putInBothShards)},
	{"event of a put", 2, 2, timedEvent(clientv3.OpPut(firstShardKey, "v"))},
	{"event of a cross-shard transaction", 2, 2, timedEvent(putInBothShards)},
	{"cross-shard event in a cross-shard watch", 2, 2, timedEvent(putInBothShards, clientv3.WithFromKey())},
	{"lease grant", 2, 2, func(ctx context.Context, cli *clientv3.Client) (func() error, error) {
		return func() error { _, err := cli.Grant(ctx, 3600); return err }, nil
	}},
	{"first put with a lease", 3, 3, timedFirstPut(secondShardKey)},
	{"first put with a lease in another shard", 4, 4, timedFirstPut(firstShardKey)},
	{"revocation", 3, 3, timedRevocation(secondShardKey)},
	{"revocation in another shard", 7, 7, timedRevocation(firstShardKey)},
}

// timedQueries are only counted with three members. With more, each of their steps takes one more
// round trip through a follower.
var timedQueries = []timedOperation{
	{"list of leases", 2, 2, func(ctx context.Context, cli *clientv3.Client) (func() error, error) {
		return func() error { _, err := cli.Leases(ctx); return err }, nil
	}},
	{"keys of a lease", 4, 3, timedLeaseKeys},
}

var putInBothShards = clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(firstShardKey, "v"), clientv3.OpPut(secondShardKey, "v")}, nil)

var failingTxn = clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version(firstShardKey), "<", 0)}, []clientv3.Op{clientv3.OpDelete(firstShardKey)}, nil)

type preparation = func(context.Context, *clientv3.Client) (func() error, error)

func timedOp(op clientv3.Op) preparation {
	return func(ctx context.Context, cli *clientv3.Client) (func() error, error) {
		return func() error { _, err := cli.Do(ctx, op); return err }, nil
	}
}

func timedEvent(op clientv3.Op, options ...clientv3.OpOption) preparation {
	return func(ctx context.Context, cli *clientv3.Client) (func() error, error) {
		watch := cli.Watch(ctx, firstShardKey, append([]clientv3.OpOption{clientv3.WithPrevKV(), clientv3.WithCreatedNotify()}, options...)...)
		created := <-watch
		// Warm up the watch by running the operation once without timing it. A new watch on an idle
		// shard is slow at first, because the member must ask the shard's owner how far the shard
		// has advanced.
		_, err := cli.Do(ctx, op)
		first := <-watch
		time.Sleep(3 * roundTrip)
		return func() error {
			_, err := cli.Do(ctx, op)
			if resp := <-watch; err == nil && len(resp.Events) == 0 {
				err = errors.Join(errors.New("the watch delivered no event"), resp.Err())
			}
			return err
		}, errors.Join(created.Err(), err, first.Err())
	}
}

func timedWatch(ctx context.Context, cli *clientv3.Client) (func() error, error) {
	return func() error {
		created := <-cli.Watch(ctx, firstShardKey, clientv3.WithCreatedNotify())
		return created.Err()
	}, nil
}

func timedKeepAlive(ctx context.Context, cli *clientv3.Client) (func() error, error) {
	lease, err := cli.Grant(ctx, 3600)
	return func() error { _, err := cli.KeepAliveOnce(ctx, lease.ID); return err }, err
}

func timedFirstPut(key string) preparation {
	return func(ctx context.Context, cli *clientv3.Client) (func() error, error) {
		lease, err := cli.Grant(ctx, 3600)
		return func() error { _, err := cli.Put(ctx, key, "v", clientv3.WithLease(lease.ID)); return err }, err
	}
}

func grantWithKey(ctx context.Context, cli *clientv3.Client, key string) (*clientv3.LeaseGrantResponse, error) {
	lease, err := cli.Grant(ctx, 3600)
	if err == nil {
		_, err = cli.Put(ctx, key, "v", clientv3.WithLease(lease.ID))
	}
	return lease, err
}

func timedLeaseKeys(ctx context.Context, cli *clientv3.Client) (func() error, error) {
	lease, err := grantWithKey(ctx, cli, secondShardKey)
	return func() error { _, err := cli.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()); return err }, err
}

func timedRevocation(key string) preparation {
	return func(ctx context.Context, cli *clientv3.Client) (func() error, error) {
		lease, err := grantWithKey(ctx, cli, key)
		return func() error { _, err := cli.Revoke(ctx, lease.ID); return err }, err
	}
}

// delayLinks delays all network links, so that a round trip between two members takes roundTrip. It
// returns the member that owns all shards. It also starts background reads, which the caller must
// end with stopWorking.
func (s *spread) delayLinks() (owner *member) {
	s.awaitService(s.members)
	owner = s.awaitSoleOwner()
	far := whole.Link{Delay: roundTrip / 2}
	for _, m := range s.members {
		s.setLinks(m, s.others(m), far, far)
	}
	// Keep rounds of votes in flight. They must not delay those of other requests.
	s.working.Go(func() {
		for !s.stopped() {
			s.get(owner, "k00/other")
			time.Sleep(roundTrip / 2)
		}
	})
	return owner
}

func (s *spread) stopWorking() {
	close(s.stop)
	s.working.Wait()
}

func (s *spread) get(via *member, key string, options ...clientv3.OpOption) *clientv3.GetResponse {
	return s.do(via, clientv3.OpGet(key, options...)).Get()
}

func (s *spread) do(via *member, op clientv3.Op) (resp clientv3.OpResponse) {
	s.must("a request", func(ctx context.Context) (err error) { resp, err = via.cli.Do(ctx, op); return err })
	return resp
}

// countRoundTrips delays all links, and checks how many round trips each operation takes.
func countRoundTrips(s *spread) {
	owner := s.delayLinks()
	defer s.stopWorking()
	operations := timedOperations
	if len(s.members) == 3 {
		operations = slices.Concat(operations, timedQueries)
	}
	for _, o := range operations {
		for hops, via := range []*member{owner, s.others(owner)[0]} {
			fastest := s.timeFastest(o, via)
			s.Note("%s through %s: %v", o.name, via.Name, fastest)
			want := o.atOwner + hops
			if hops > 0 && len(s.members) == 3 {
				want = o.forwarded
			}
			if got := int(fastest / roundTrip); got != want {
				s.Fail("%s through %s takes %d round trips instead of %d (%v; the owner is %s)", o.name, via.Name, got, want, fastest, owner.Name)
			}
		}
	}
}

// countUnderLightLoad checks that occasional gets and puts take no more round trips than frequent
// ones, and that an idle cluster runs no quorum rounds.
func countUnderLightLoad(s *spread) {
	s.awaitService(s.members)
	owner := s.awaitSoleOwner()
	s.setRoundTrip(roundTrip)
	count := func(name string, op clientv3.Op, want int) {
		for _, via := range []*member{owner, s.others(owner)[0]} {
			for _, pause := range []time.Duration{500 * time.Millisecond, time.Second, 3 * time.Second, 8 * time.Second} {
				time.Sleep(pause)
				began := s.Now()
				s.do(via, op)
				if got := int((s.Now() - began) / roundTrip); got > want {
					s.Fail("a %s through %s after %v takes %d round trips instead of %d", name, via.Name, pause, got, want)
				}
			}
		}
	}
	put := clientv3.OpPut(firstShardKey, "v")
	s.do(owner, put)
	count("put", put, 2)
	// The serializable reads of the health checks above also cause quorum rounds for a while.
	time.Sleep(time.Minute)
	activity := func() [2]float64 {
		return [2]float64{s.metric(owner, "kvd_sequencer_renewals_total"), s.metric(owner, "kvd_raft_proposals_total")}
	}
	before := activity()
	time.Sleep(10 * time.Second)
	if after := activity(); after != before {
		s.Fail("the quorum rounds and proposals of an idle cluster rose from %v to %v", before, after)
	}
	count("get", clientv3.OpGet(firstShardKey), 1)
}

func (s *spread) metric(m *member, name string) (value float64) {
	s.must("reading a metric", func(ctx context.Context) (err error) { value, err = m.metric(ctx, name); return err })
	return value
}

func (s *spread) timeFastest(o timedOperation, via *member) time.Duration {
	fastest := time.Hour
	for range roundTripTries {
		s.must(o.name, func(ctx context.Context) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			timed, err := o.prepare(ctx, via.cli)
			if err != nil {
				return err
			}
			began := s.Now()
			err = timed()
			fastest = min(fastest, s.Now()-began)
			return err
		})
		// An operation may propose more Raft entries after it has responded. Wait until they are
		// committed, so that they do not delay the next attempt.
		time.Sleep(roundTrip + roundTrip/2)
	}
	return fastest
}
