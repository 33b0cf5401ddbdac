package joining

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/pkg/v3/netutil"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/version"
)

const (
	// joinPatience is how long a joining process looks for a member that can tell
	// who the cluster is.
	joinPatience = 15 * time.Second
	// askTimeout bounds one such question, birthAskTimeout the one that a process
	// asks before it founds a cluster or forces a new one: usually nobody is there
	// to answer.
	askTimeout      = 5 * time.Second
	birthAskTimeout = time.Second
	joinRetry       = 250 * time.Millisecond
)

// ErrRemoved tells that this member is no part of the cluster any more.
var ErrRemoved = errors.New("the member has been permanently removed from the cluster; the data directory used by this member must be removed")

// joined is what a running cluster says of itself.
type joined struct {
	id      uint64
	members []*kvdpb.Member
	me      *kvdpb.Member
	// level is the cluster's.
	level version.Level
}

// awaitsFounder tells whether the cluster began with this Member: those that are added have no name
// until they come.
func (j *joined) awaitsFounder() bool { return j.me.Name != "" }

// errNotAsFounded refuses a founder whose flags do not tell how its cluster began.
func (j *joined) errNotAsFounded() error {
	return fmt.Errorf("cluster %x was bootstrapped with member %q (%x), which has never run, "+
		"but these flags do not match that bootstrap: use the same --initial-cluster and --initial-cluster-token as the other "+
		"members; if they were restored from a snapshot, restore that snapshot for this member too",
		j.id, j.me.Name, j.me.Id)
}

// join asks the peers in --initial-cluster who the cluster is, and finds this
// member in it by its peer URLs. Nothing of it is believed that the flags do not
// say as well.
func join(ctx context.Context, cfg *config.Config, b *config.Bootstrap) (*joined, error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, joinPatience)
	defer cancel()
	urls := othersURLs(cfg.Name, b)
	if len(urls) == 0 {
		return nil, errors.New("cannot fetch cluster info from peer urls: --initial-cluster names no other member")
	}
	for {
		answer, err := askAny(ctx, urls, clientTLS, askTimeout, false)
		if err == nil {
			return recognize(ctx, cfg, b, answer)
		}
		if old := (*tooOldError)(nil); errors.As(err, &old) {
			return nil, old
		}
		select {
		case <-time.After(joinRetry):
		case <-ctx.Done():
			return nil, fmt.Errorf("cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs: %w", err)
		}
	}
}

// tooOldError says that the cluster does not take a member of this version.
type tooOldError struct{ text string }

func (e *tooOldError) Error() string { return e.text }

// othersURLs are the peer URLs of the other members.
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

// askAny asks all URLs at once and returns the first answer.
func askAny(ctx context.Context, urls []string, clientTLS *tls.Config, timeout time.Duration, local bool) (*kvdpb.MembershipResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	type answer struct {
		resp *kvdpb.MembershipResponse
		err  error
	}
	answers := make(chan answer, len(urls))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for _, u := range urls {
		wg.Go(func() {
			resp, err := ask(ctx, u, clientTLS, local)
			answers <- answer{resp, err}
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

func ask(ctx context.Context, url string, clientTLS *tls.Config, local bool) (*kvdpb.MembershipResponse, error) {
	conn, err := peer.Ask(url, clientTLS)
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

// recognize compares the cluster with what the flags say, as etcd does, and
// finds this member in it.
func recognize(ctx context.Context, cfg *config.Config, b *config.Bootstrap, answer *kvdpb.MembershipResponse) (*joined, error) {
	wrong := func(err error) error {
		return fmt.Errorf("error validating peerURLs %s: %w", describe(answer), err)
	}
	if len(answer.Members) != len(b.Members) {
		return nil, wrong(errors.New("member count is unequal"))
	}
	var me *kvdpb.Member
	for name, urls := range b.Members {
		m := memberAt(ctx, cfg.Logger, urls, answer.Members)
		if m == nil {
			return nil, wrong(fmt.Errorf("unmatched member while checking PeerURLs (%s of --initial-cluster has %s)", name, urls))
		}
		if name == cfg.Name {
			me = m
		}
	}
	return joinedAs(me, answer)
}

// joinedAs takes the place of a member, unless that has taken part.
func joinedAs(me *kvdpb.Member, answer *kvdpb.MembershipResponse) (*joined, error) {
	if HasServed(me) {
		return nil, errBegun(me.Id)
	}
	return &joined{id: answer.ClusterId, members: answer.Members, me: me, level: version.Level(answer.Level)}, nil
}

// begun tells whether a member has ever been ready. A name does not tell that: founders have theirs
// from the cluster's birth on.
func HasServed(m *kvdpb.Member) bool { return len(m.GetClientUrls()) > 0 }

// errBegun says that a member has taken part: it may have voted, and acknowledged what it has lost.
func errBegun(member uint64) error {
	return fmt.Errorf("member %x has already been bootstrapped and its data directory is gone: remove the member from the cluster and add it again", member)
}

func memberAt(ctx context.Context, lg *zap.Logger, urls types.URLs, members []*kvdpb.Member) *kvdpb.Member {
	want := slices.Sorted(slices.Values(urls.StringSlice()))
	for _, m := range members {
		if slices.Equal(want, slices.Sorted(slices.Values(m.PeerUrls))) {
			return m
		}
	}
	// Two spellings of one address.
	if lg == nil {
		lg = zap.NewNop()
	}
	for _, m := range members {
		if equal, _ := netutil.URLStringsEqual(ctx, lg, want, m.PeerUrls); equal {
			return m
		}
	}
	return nil
}

func describe(answer *kvdpb.MembershipResponse) string {
	var all []string
	for _, m := range answer.Members {
		all = append(all, cmp.Or(m.Name, fmt.Sprintf("%x", m.Id))+"="+strings.Join(m.PeerUrls, "+"))
	}
	slices.Sort(all)
	return strings.Join(all, ",")
}

// ProbePeers refuses to begin as a member of a cluster that knows that member as one
// that has taken part: its directory was lost. Expected says that another member is there already,
// and waits for this one to begin.
func ProbePeers(ctx context.Context, cfg *config.Config, cluster, me uint64, members []datadir.Peer) (expected bool, err error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, birthAskTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	var answers []error
	for _, other := range members {
		if uint64(other.MemberID) == me {
			continue
		}
		// At once: somebody else may answer at one of the URLs, or nobody.
		for _, url := range other.PeerURLs {
			wg.Go(func() {
				err := peer.Probe(ctx, url, clientTLS, cluster, me, uint64(other.MemberID))
				mu.Lock()
				defer mu.Unlock()
				answers = append(answers, err)
			})
		}
	}
	wg.Wait()
	for _, err := range answers {
		// Nobody is there, or somebody else: the handshake will tell.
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
			return false, errBegun(me)
		}
	}
	return expected, nil
}

// PeersOf are members as the stamp of a directory has them.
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
	resp, err := askAny(ctx, urls, clientTLS, birthAskTimeout, true)
	return err == nil && resp.ClusterId == cluster, nil
}
