package adopt

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/adopt/plan"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/multiraft/peer"
)

const (
	// requestTimeout limits one request for a report.
	requestTimeout = 3 * time.Second
	// stallTimeout ends a transfer that receives less than fetchChunk bytes in that time.
	stallTimeout = 30 * time.Second
	fetchChunk   = 1 << 20
	// maxReportBytes limits the size of a report.
	maxReportBytes = 1 << 20
	// maxCallers limits how many members are asked in one round because they have asked.
	maxCallers = 32
)

// undoneAdvice is for a member that waits although others already run kvd.
const undoneAdvice = "if this member was undone, either undo all members, or remove this member and add it again with an empty data directory"

var (
	errRunsEtcd    = errors.New("still runs etcd")
	errConverted   = errors.New("has completed the conversion without this member's current data: " + undoneAdvice)
	errRejects     = errors.New("already runs kvd, and rejects this member")
	errEmpty       = errors.New("has an empty data directory: check its --data-dir and its volume")
	errOtherMember = errors.New("has the wrong data directory")
	errTransfer    = errors.New("the transfer failed")
)

// peers sends requests to the other members.
type peers struct {
	cluster, self uint64
	tls           *tls.Config
	// caller is the value of callerHeader.
	caller string
	mu     struct {
		sync.Mutex
		// transports holds the connections by peer URL.
		transports map[string]*http.Transport
		// reached holds the peer URL at which each member last sent its report.
		reached map[uint64]string
		// callers holds the members that have asked for this member's report since the last round.
		callers map[uint64]plan.Member
	}
}

func newPeers(cfg *config.Config, cluster uint64, self plan.Member) (*peers, error) {
	caller, err := json.Marshal(plan.Member{ID: self.ID, PeerURLs: self.PeerURLs})
	if err != nil {
		return nil, err
	}
	p := &peers{cluster: cluster, self: self.ID, caller: string(caller)}
	p.mu.transports, p.mu.reached, p.mu.callers = map[string]*http.Transport{}, map[uint64]string{}, map[uint64]plan.Member{}
	p.tls, err = cfg.PeerClientTLS()
	return p, err
}

func (p *peers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.mu.transports {
		t.CloseIdleConnections()
	}
}

// called records that a member has asked for this member's report.
func (p *peers) called(m plan.Member) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.callers) < maxCallers {
		p.mu.callers[m.ID] = m
	}
}

// withCallers returns members and the recent callers, apart from removed ones. A member that was
// absent while the others were replaced or changed their URLs has no other way to find them.
func (p *peers) withCallers(members []plan.Member, removed []uint64) []plan.Member {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := p.mu.callers
	p.mu.callers = map[uint64]plan.Member{}
	maps.DeleteFunc(all, func(id uint64, _ plan.Member) bool { return slices.Contains(removed, id) })
	for _, m := range members {
		m.PeerURLs = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.PeerURLs, all[m.ID].PeerURLs))))
		all[m.ID] = m
	}
	return slices.Collect(maps.Values(all))
}

// query asks the members for their reports. It also returns why each other member sent none.
func (p *peers) query(ctx context.Context, members []plan.Member) (round plan.Round, silent map[uint64]error) {
	round, silent = plan.Round{Reports: map[uint64]*plan.Report{}, Converted: map[uint64]bool{}}, map[uint64]error{}
	var wg sync.WaitGroup
	for _, m := range members {
		if m.ID == p.self {
			continue
		}
		// Try all URLs at once, because any of them may hang.
		asking, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		errs := make([]error, len(m.PeerURLs))
		for i, peerURL := range m.PeerURLs {
			wg.Go(func() {
				report, err := p.queryAt(asking, peerURL, m.ID)
				p.mu.Lock()
				defer p.mu.Unlock()
				errs[i] = err
				switch {
				case err == nil:
					round.Reports[m.ID], p.mu.reached[m.ID] = report, peerURL
					cancel()
				case errors.Is(err, errConverted):
					round.Converted[m.ID] = true
					cancel()
				}
				if err := errors.Join(errs...); err != nil {
					silent[m.ID] = err
				}
			})
		}
	}
	wg.Wait()
	return round, silent
}

func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

// queryAt asks a member at one of its URLs. The error completes a sentence about that member.
func (p *peers) queryAt(ctx context.Context, peerURL string, member uint64) (*plan.Report, error) {
	resp, err := p.get(ctx, peerURL, reportPath)
	if err != nil {
		probed := peer.Probe(ctx, peerURL, p.tls, p.cluster, p.self, member)
		switch refused, ok := errors.AsType[*peer.RefusedError](probed); {
		case probed == nil:
			return nil, errConverted
		case ok && refused.Began():
			return nil, fmt.Errorf("%w, which has run kvd before: %s", errRejects, undoneAdvice)
		case ok:
			return nil, fmt.Errorf("%w: %s", errRejects, refused.Reason)
		}
		if op, ok := errors.AsType[*net.OpError](err); ok {
			err = op.Err // without the local port, which differs in each attempt
		}
		return nil, fmt.Errorf("unreachable at %s: %w", peerURL, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxReportBytes))
	report := &plan.Report{}
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return nil, errRunsEtcd
	case resp.StatusCode == http.StatusNoContent:
		return nil, errEmpty
	case err != nil || resp.StatusCode != http.StatusOK || json.Unmarshal(body, report) != nil:
		return nil, fmt.Errorf("sent no valid report from %s: HTTP status %d", peerURL, resp.StatusCode)
	case report.Cluster != p.cluster || report.Member != member:
		return nil, fmt.Errorf("%w: %s is member %x of cluster %x", errOtherMember, peerURL, report.Member, report.Cluster)
	}
	return report, nil
}

// fetch copies the plan's snapshot file from its source, which has just sent a report, and syncs
// it. All errors but those of the local disk wrap errTransfer. A failure leaves no file.
func (p *peers) fetch(ctx context.Context, plan *plan.Plan, path string) (err error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() {
		if err = errors.Join(err, file.Close()); err != nil {
			err = errors.Join(err, os.Remove(path))
		}
	}()
	err = p.download(ctx, plan, file)
	if _, local := errors.AsType[*fs.PathError](err); local {
		return err
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errTransfer, err)
	}
	return file.Sync()
}

func (p *peers) download(ctx context.Context, plan *plan.Plan, to io.Writer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(stallTimeout, func() { cancel(errors.New("the source has stopped sending")) })
	defer stall.Stop()
	p.mu.Lock()
	source := p.mu.reached[plan.Source]
	p.mu.Unlock()
	resp, err := p.get(ctx, source, snapshotPath)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s responded with HTTP status %d", source, resp.StatusCode)
	}
	sum := sha256.New()
	for done := int64(0); done < plan.Size; done += fetchChunk {
		activity.From(ctx).Bytes("fetching the data", done, plan.Size)
		if _, err := io.CopyN(io.MultiWriter(to, sum), resp.Body, min(fetchChunk, plan.Size-done)); err != nil {
			return err
		}
		stall.Reset(stallTimeout)
	}
	if !bytes.Equal(sum.Sum(nil), plan.SHA256) {
		return fmt.Errorf("the file from %s has the wrong checksum", source)
	}
	return nil
}

func (p *peers) get(ctx context.Context, peerURL, path string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://peer"+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set(callerHeader, p.caller)
	p.mu.Lock()
	t := p.mu.transports[peerURL]
	if t == nil {
		t = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return p.dial(ctx, peerURL) }}
		p.mu.transports[peerURL] = t
	}
	p.mu.Unlock()
	return t.RoundTrip(req)
}

// dial connects to a peer URL, with TLS if the URL asks for it.
func (p *peers) dial(ctx context.Context, peerURL string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout) // net/http lets a dial outlive its request
	defer cancel()
	u, err := url.Parse(peerURL)
	if err != nil {
		return nil, err
	}
	network, address := "tcp", u.Host
	if u.Scheme == "unix" || u.Scheme == "unixs" {
		network, address = "unix", u.Host+u.Path
	}
	if u.Scheme == "http" || u.Scheme == "unix" {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	secure := p.tls
	if secure.GetConfigForClient != nil { // see config.Config.PeerClientTLS
		if secure, err = secure.GetConfigForClient(&tls.ClientHelloInfo{}); err != nil {
			return nil, err
		}
	}
	secure = secure.Clone()
	secure.NextProtos = []string{"http/1.1"}
	return (&tls.Dialer{Config: secure}).DialContext(ctx, network, address)
}
