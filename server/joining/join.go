package joining

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/pkg/v3/netutil"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// joinTimeout limits the search for a member that can describe the cluster.
	joinTimeout = 15 * time.Second
	// requestTimeout limits one request to a peer while joining. probeTimeout is the shorter limit
	// for the probes before a bootstrap or --force-new-cluster, when usually no peer is running.
	requestTimeout = 5 * time.Second
	probeTimeout   = time.Second
	joinRetry      = 250 * time.Millisecond
)

// ErrRemoved reports that this member is no longer part of the cluster.
var ErrRemoved = errors.New("the member has been permanently removed from the cluster; " +
	"the data directory used by this member must be removed; after that, --join adds the member again. " +
	"If the cluster was recovered without this member, move the directory aside instead, because it may have writes that the cluster lacks")

// removedWithoutData is ErrRemoved for a member whose data directory is already empty.
type removedWithoutData struct{}

func (removedWithoutData) Error() string {
	return "the member has been permanently removed from the cluster, and its flags still describe that member: " +
		"to add it as a new member, start it with --join and the peer URLs of running members; " +
		"after kvctl member add, start it with --initial-cluster-state=existing instead"
}

func (removedWithoutData) Unwrap() error { return ErrRemoved }

// runningCluster describes the cluster that this member joins.
type runningCluster struct {
	id      uint64
	members []*kvdpb.Member
	me      *kvdpb.Member
	level   version.Level
}

// isInitialMember reports whether this member is one of those that the cluster was bootstrapped
// with. The name in the member list shows that: an initial member has a name from the bootstrap on,
// whereas a member that was added later has no name until it starts.
func (j *runningCluster) isInitialMember() bool { return j.me.Name != "" }

// errBootstrapMismatch rejects an initial member whose flags do not match the cluster's bootstrap.
func (j *runningCluster) errBootstrapMismatch() error {
	return fmt.Errorf("cluster %x was bootstrapped with member %q (%x), which has never run, "+
		"but these flags do not match that bootstrap: use the same --initial-cluster and --initial-cluster-token as the other "+
		"members; if they were restored from a snapshot, restore that snapshot for this member too",
		j.id, j.me.Name, j.me.Id)
}

// join asks the peers in --initial-cluster to describe the cluster, and finds this member by its
// peer URLs. It accepts the response only if the flags agree with it.
func join(ctx context.Context, cfg *config.Config, b *config.Bootstrap) (*runningCluster, error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return nil, err
	}
	search, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	urls := othersURLs(cfg.Name, b)
	if len(urls) == 0 {
		return nil, errors.New("cannot fetch cluster info from peer urls: --initial-cluster names no other member: " +
			"list all members, or use --initial-cluster-state=new for a new cluster")
	}
	for {
		resp, err := describeAny(search, urls, clientTLS, requestTimeout, false)
		if err == nil {
			return matchFlags(search, cfg, b, resp)
		}
		if old, ok := errors.AsType[*tooOldError](err); ok {
			return nil, old
		}
		if !timeutil.Sleep(search, joinRetry) {
			return nil, fmt.Errorf("cannot fetch cluster info from peer urls: "+
				"could not retrieve cluster information from the given URLs: %w", explainFailure(ctx, urls, clientTLS, err))
		}
	}
}

// tooOldError reports that the cluster does not accept a member of this version.
type tooOldError struct{ text string }

func (e *tooOldError) Error() string { return e.text }

// othersURLs returns the peer URLs of the other members.
func othersURLs(name string, b *config.Bootstrap) []string {
	var urls []string
	for other, its := range b.Members {
		if other != name {
			urls = append(urls, its.StringSlice()...)
		}
	}
	slices.Sort(urls)
	return urls
}

// describeAny asks all URLs concurrently and returns the first response.
func describeAny(
	ctx context.Context, urls []string, clientTLS *tls.Config, timeout time.Duration, local bool,
) (*kvdpb.MembershipResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	type result struct {
		resp *kvdpb.MembershipResponse
		err  error
	}
	answers := make(chan result, len(urls))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for _, u := range urls {
		wg.Go(func() {
			resp, err := describeAt(ctx, u, clientTLS, local)
			answers <- result{resp, err}
		})
	}
	var errs []error
	for range urls {
		a := <-answers
		if a.err == nil {
			return a.resp, nil
		}
		errs = append(errs, a.err)
	}
	return nil, errors.Join(errs...)
}

func describeAt(ctx context.Context, url string, clientTLS *tls.Config, local bool) (*kvdpb.MembershipResponse, error) {
	conn, err := peer.DialAsNonMember(url, clientTLS)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	resp, err := kvdpb.NewMembershipClient(conn).Describe(ctx, &kvdpb.MembershipRequest{Local: local, Level: uint32(version.Newest)})
	if status.Code(err) == codes.FailedPrecondition {
		return nil, &tooOldError{status.Convert(err).Message()}
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", url, err)
	}
	if resp.ClusterId == 0 || len(resp.Members) == 0 {
		return nil, fmt.Errorf("%s: the response has no cluster ID or no members", url)
	}
	return resp, nil
}

// matchFlags compares the cluster's members with the flags, as etcd does, and finds this member.
func matchFlags(ctx context.Context, cfg *config.Config, b *config.Bootstrap, resp *kvdpb.MembershipResponse) (*runningCluster, error) {
	wrong := func(err error) error {
		return fmt.Errorf("error validating peerURLs %s: %w: run kvctl member add and list exactly the cluster's members in "+
			"--initial-cluster, or start this member with --join instead", formatMembers(resp), err)
	}
	// A member that is being removed stays in the member list for a while, so the flags may have it
	// or not.
	flagged := maps.Clone(b.Members)
	maps.DeleteFunc(flagged, func(name string, urls types.URLs) bool {
		return name != cfg.Name && hasMemberAt(resp.Departing, urls.StringSlice()) && !hasMemberAt(resp.Members, urls.StringSlice())
	})
	if len(resp.Members) != len(flagged) {
		return nil, wrong(errors.New("member count is unequal"))
	}
	var me *kvdpb.Member
	for name, urls := range flagged {
		m := memberAt(ctx, cfg.Logger, urls, resp.Members)
		if m == nil {
			return nil, wrong(fmt.Errorf("unmatched member while checking PeerURLs (%s of --initial-cluster has %s)", name, urls))
		}
		if name == cfg.Name {
			me = m
		}
	}
	return joinedAs(me, resp)
}

// joinedAs returns the description of the running cluster that this process joins as member me. It
// fails if that member has served before, because its data must then have been lost.
func joinedAs(me *kvdpb.Member, resp *kvdpb.MembershipResponse) (*runningCluster, error) {
	if HasServed(me) {
		return nil, errAlreadyBootstrapped(me.Id)
	}
	if me.Learner && version.Level(resp.Level) < version.Oldest {
		return nil, fmt.Errorf("%w. First run kvctl member remove %x, because a member that was never started holds the level back", errBelowOldest, me.Id)
	}
	// A member that is being removed may still lead the placement group, so this member must be
	// able to reach it. The exception is a former member whose address this member has taken over.
	departing := slices.DeleteFunc(slices.Clone(resp.Departing), func(m *kvdpb.Member) bool { return SharesURL(m.PeerUrls, me.PeerUrls) })
	return &runningCluster{id: resp.ClusterId, members: slices.Concat(resp.Members, departing), me: me, level: version.Level(resp.Level)}, nil
}

// errBelowOldest rejects a new learner. It would wait at the startup barrier, while a sequencer of
// an earlier release would wait for it before raising the level.
var errBelowOldest = fmt.Errorf("the cluster is below level %d, which this kvd needs: upgrade its members to release %s or later, "+
	"and let the level rise (see docs/upgrades.md)", version.Oldest, version.Predecessor)

// HasServed reports whether a member has ever been ready, which is when it publishes its client
// URLs. Having a name is no evidence, because initial members get their names at bootstrap.
func HasServed(m *kvdpb.Member) bool { return len(m.GetClientUrls()) > 0 }

// errAlreadyBootstrapped returns the error for a member that has served before but lost its data.
// It must not start under its old ID, because it may have voted and acknowledged writes.
// The member may also have just been removed: peers report a removal only once it is complete.
func errAlreadyBootstrapped(member uint64) error {
	return fmt.Errorf("member %x has already been bootstrapped and its data directory is gone: "+
		"if its disk is not mounted, mount it; otherwise remove the member from the cluster and add it again: "+
		"run kvctl member remove %[1]x unless you already have, then start the member with --join", member)
}

func memberAt(ctx context.Context, lg *zap.Logger, urls types.URLs, members []*kvdpb.Member) *kvdpb.Member {
	want := slices.Sorted(slices.Values(urls.StringSlice()))
	for _, m := range members {
		if slices.Equal(want, slices.Sorted(slices.Values(m.PeerUrls))) {
			return m
		}
	}
	// No URLs match literally. Compare them after DNS resolution, in case they are two spellings of
	// the same address.
	for _, m := range members {
		if equal, _ := netutil.URLStringsEqual(ctx, cmp.Or(lg, zap.NewNop()), want, m.PeerUrls); equal {
			return m
		}
	}
	return nil
}

func formatMembers(resp *kvdpb.MembershipResponse) string {
	var all []string
	for _, m := range resp.Members {
		all = append(all, cmp.Or(m.Name, fmt.Sprintf("%x", m.Id))+"="+strings.Join(m.PeerUrls, "+"))
	}
	slices.Sort(all)
	return textutil.OneLine(strings.Join(all, ","))
}

// ProbePeers asks the peers whether this member may start without data. It fails if a peer knows
// that the member has served before or was removed. expected is true if a peer is running and
// waiting for this member.
func ProbePeers(ctx context.Context, cfg *config.Config, cluster, me uint64, members []datadir.Peer) (expected bool, err error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return false, err
	}
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	var answers []error
	var broken []string
	for _, other := range members {
		if uint64(other.MemberID) == me {
			continue
		}
		// The URLs are probed concurrently, because any of them may hang or lead to another
		// process.
		for _, url := range other.PeerURLs {
			wg.Go(func() {
				err := peer.Probe(probe, url, clientTLS, cluster, me, uint64(other.MemberID))
				mu.Lock()
				defer mu.Unlock()
				answers = append(answers, err)
				if brokeOff(err) {
					broken = append(broken, url)
				}
			})
		}
	}
	wg.Wait()
	warnAboutTLS(ctx, cfg.Logger, broken, clientTLS)
	for _, err := range answers {
		// Only an explicit rejection by a peer keeps this member from starting. Ignore a peer that
		// is down, and a URL at which another process responds. The handshake on the peer port
		// later checks again whether this member may start.
		var refused *peer.RefusedError
		if !errors.As(err, &refused) {
			expected = expected || err == nil
			continue
		}
		switch {
		case refused.Removed():
			return false, ErrRemoved
		case refused.TooOld():
			return false, &tooOldError{refused.Reason}
		case refused.Began():
			return false, errAlreadyBootstrapped(me)
		}
	}
	return expected, nil
}

// PeersOf converts members to the form in which the data directory's identity file stores them.
func PeersOf(members []*kvdpb.Member) []datadir.Peer {
	peers := make([]datadir.Peer, len(members))
	for i, m := range members {
		peers[i] = datadir.Peer{MemberID: datadir.ID(m.Id), PeerURLs: m.PeerUrls}
	}
	return peers
}

// IsRunning reports whether a member of the given cluster responds at one of the peer URLs.
func IsRunning(ctx context.Context, cfg *config.Config, cluster uint64, urls []string) (bool, error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return false, err
	}
	resp, err := describeAny(ctx, urls, clientTLS, probeTimeout, true)
	return err == nil && resp.ClusterId == cluster, nil
}

// MissedLevel returns the compatibility level that a cluster has reached while its initial member
// me had never served, or level 0 if no peer reports one. The member must record that level in its
// data directory, as the others did before the rise. Until then, handshakes take the directory for
// one of another cluster with the same ID.
//
// The caller must know that its directory has never served either. Otherwise the directory does
// belong to another cluster.
func MissedLevel(ctx context.Context, cfg *config.Config, bootstrap *clusterstate.Cluster, me uint64) version.Level {
	var urls []string
	for _, m := range bootstrap.Members {
		if m.Id != me {
			urls = append(urls, m.PeerUrls...)
		}
	}
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil || len(urls) == 0 {
		return version.Level0
	}
	resp, err := describeAny(ctx, urls, clientTLS, requestTimeout, true)
	if err != nil || resp.ClusterId != bootstrap.ID || version.Level(resp.Level) > version.Newest ||
		!slices.ContainsFunc(resp.Members, func(m *kvdpb.Member) bool { return m.Id == me && !HasServed(m) }) {
		return version.Level0
	}
	return version.Level(resp.Level)
}
