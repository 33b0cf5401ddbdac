package client

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
)

const (
	// noticeTime is how long a proxy may take to announce itself, and an earlier replicator to
	// notice that it has been superseded.
	noticeTime = 3 * time.Second
	// idleTime is how long a source must get no request to count as having no clients.
	idleTime = 10 * time.Second
)

// ErrClients means that a cutover was refused, because clients could stay behind at a cluster that
// cannot reject them.
var ErrClients = errors.New("its clients would read stale data and keep locks that expire in the other cluster")

// checkClients fails unless a proxy is ready to move the source's clients to the destination with
// the given incarnation ID, or the source has no clients. In the latter case, it returns the
// revision at which the source was idle, and otherwise 0.
func (c *Replicator) checkClients(ctx context.Context, turn *Turn, destination uint64) (idleAt int64, err error) {
	var leases []int64
	for end := time.Now().Add(noticeTime); time.Now().Before(end); {
		leases, err = c.cfg.Source.LeaseIDs(ctx)
		if err != nil || slices.Contains(leases, fence.ProxyLease(destination)) {
			return 0, err
		}
		if err := source.Sleep(ctx, noticeTime/6); err != nil {
			return 0, err
		}
	}
	if len(leases) > 0 {
		return 0, inUse(errLeases)
	}
	if idleAt, err = c.cfg.Source.Revision(ctx); err != nil {
		return 0, err
	}
	turn.step(Observing)
	if sign := c.checkIdle(ctx, turn); sign != nil && ctx.Err() == nil {
		return 0, inUse(sign)
	}
	return idleAt, context.Cause(ctx)
}

// checkStillIdle fails if a client has written or obtained a lease since the source was idle at the
// revision idleAt. The source must be fenced at the revision last, so that no lease can follow.
func (c *Replicator) checkStillIdle(ctx context.Context, destination uint64, idleAt, last int64) error {
	leases, err := c.cfg.Source.LeaseIDs(ctx)
	switch {
	case err != nil:
		return err
	case slices.ContainsFunc(leases, func(id int64) bool { return id != fence.ProxyLease(destination) }):
		return inUse(errLeases)
	case last != idleAt:
		return inUse(errRequests)
	}
	return nil
}

// These are signs that the source has clients.
var (
	errLeases   = errors.New("it has leases")
	errRequests = errors.New("it gets requests")
)

func inUse(sign error) error {
	return fmt.Errorf("cannot cut over: the source may be in use (%v), and no proxy forwards to this standby, so %w", sign, ErrClients)
}

// checkIdle fails unless the source has no watch and gets no request for idleTime. It stops any
// running replicator, whose requests would count.
func (c *Replicator) checkIdle(ctx context.Context, turn *Turn) error {
	state, err := c.cfg.Source.State(ctx)
	if err != nil {
		return err
	}
	c.source = state.ClusterID
	if _, err := c.enter(ctx, false); err != nil {
		return err
	}
	var samples [2]activity
	for i, wait := range []time.Duration{noticeTime, idleTime} {
		if err := source.Sleep(ctx, wait); err != nil {
			return err
		}
		if err := samples[i].read(ctx, turn); err != nil {
			return fmt.Errorf("its metrics are unavailable: %w", err)
		}
	}
	if samples[1].watches > 0 {
		return errors.New("it has watches")
	}
	if samples[0].requests != samples[1].requests {
		return errRequests
	}
	return nil
}

// clientServices matches the gRPC services that applications use, unlike monitoring tools.
var clientServices = regexp.MustCompile(`"(etcdserverpb\.(KV|Lease)|v3lockpb\.Lock|v3electionpb\.Election)"`)

// activity is the sum of all members' open watch streams, and of their requests so far.
type activity struct{ watches, requests float64 }

func (a *activity) read(ctx context.Context, turn *Turn) error {
	ctx, cancel := context.WithTimeout(ctx, source.Attempt)
	defer cancel()
	list, err := turn.Client.MemberList(ctx)
	if err != nil {
		return err
	}
	for _, member := range list.Members {
		if len(member.ClientURLs) == 0 {
			continue // the member has never started
		}
		if err := a.add(ctx, turn.HTTP, member.ClientURLs[0]+"/metrics"); err != nil {
			return err
		}
	}
	return nil
}

// add adds the metrics of one member.
func (a *activity) add(ctx context.Context, client *http.Client, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(request)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var hasWatches, hasRequests bool
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		name, text, _ := strings.Cut(lines.Text(), " ")
		value, err := strconv.ParseFloat(text, 64)
		switch {
		case err != nil:
		case name == "etcd_debugging_mvcc_watch_stream_total":
			a.watches, hasWatches = a.watches+value, true
		case strings.HasPrefix(name, "grpc_server_started_total{") && clientServices.MatchString(name):
			a.requests, hasRequests = a.requests+value, true
		}
	}
	if !hasWatches || !hasRequests {
		return fmt.Errorf("%s does not count watches and requests (status %s)", url, resp.Status)
	}
	return lines.Err()
}
