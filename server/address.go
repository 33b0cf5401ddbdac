package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/server/joining"
)

// A member's address can change, for example with a new DHCP lease or pod. A restarted member sends
// its peer URLs in the handshake, and the other members dial these URLs at once (see package
// multiraft/peer). The member then updates the member list, so that members that restart or join
// later find it too. The update follows these rules:
//
//   - The member must have rejoined the cluster, and another member must have reached it at the new
//     URLs.
//   - The list stays unchanged if the member's flags are the same as in its previous run, or if
//     other members reach it at the listed URLs. A restart therefore never reverts `member update`.
//   - The member updates the list at most once per run, and not if the list has changed in the
//     meantime.

const (
	// unreachableTimeout is how long a starting member waits for its peers to connect before it
	// logs a warning.
	unreachableTimeout = 5 * time.Second
	// addressInterval is how often a member checks at which URLs its peers have reached it.
	addressInterval = time.Second
)

// address holds the facts that decide whether a member updates its peer URLs in the member list.
type address struct {
	// listed holds the URLs in the member list, and own holds the URLs in this run's flags. former
	// holds the URLs in the previous run's flags, if they are known.
	listed, own, former []string
	// reached holds the URLs at which other members have connected to this member. An empty string
	// stands for a peer that does not report which URL it dialed; such a peer takes the URL from
	// the member list. alone is true if the cluster has no other members.
	reached []string
	alone   bool
}

type addressVerdict int

const (
	keepList addressVerdict = iota
	updateList
	undecided
)

func (a *address) verdict() addressVerdict {
	switch {
	case sameURLs(a.own, a.listed), sameURLs(a.own, a.former):
		return keepList
	case a.alone && len(a.former) == 0:
		return keepList
	case a.alone:
		return updateList
	case slices.ContainsFunc(a.reached, a.confirmsList):
		return keepList
	case joining.SharesURL(a.reached, a.own):
		return updateList
	}
	return undecided
}

// confirmsList reports whether a peer's connection to url proves that the member list has the
// correct URLs for this member. That is the case if url is in the member list, with one exception.
// If this member's flags have changed and the new flags also contain url, the connection proves
// nothing: it would succeed with both the old and the new URLs.
func (a *address) confirmsList(url string) bool {
	isNew := len(a.former) > 0 && slices.Contains(a.own, url)
	return url == "" || slices.Contains(a.listed, url) && !isNew
}

func sameURLs(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// updatePeerURLs updates this member's peer URLs in the member list if the member has moved.
func (m *Member) updatePeerURLs(ctx context.Context) {
	a := address{own: m.host.Config.AdvertisePeerURLs.StringSlice(), former: m.host.Runs.PeerURLs()}
	logged := false
	for first := true; ; first = false {
		changed := m.cluster.Placement.Changed()
		v := m.cluster.Placement.View()
		me := v.Member(m.host.Identity.Member)
		if me == nil {
			return
		}
		if first {
			a.listed = me.PeerUrls
		}
		a.reached, a.alone = m.reachedAt(), len(v.Members) == 1
		verdict := a.verdict()
		if !slices.Equal(a.listed, me.PeerUrls) {
			verdict = keepList
		}
		var retry <-chan time.Time
		switch verdict {
		case updateList:
			_, err := m.cluster.Placement.SetPeerURLs(ctx, m.host.Identity.Member, a.own)
			if err == nil {
				m.host.Log.Info("this member has moved: changed its peer URLs in the member list",
					zap.Strings("peer-urls", a.own), zap.Strings("former-peer-urls", a.listed))
				m.cluster.AuditOwnChange("MemberUpdate", m.host.Identity.Member)
				m.recordPeerURLs(a.own)
				return
			}
			if ctx.Err() != nil {
				return
			}
			// The update has failed. Most likely, another member has changed its address too, and
			// the member list still assigns this member's new URL to that member.
			if !logged {
				m.host.Log.Warn("this member has moved, but its peer URLs in the member list could not be updated yet",
					zap.Strings("peer-urls", a.own), zap.Error(err))
			}
			logged = true
		case keepList:
			if !sameURLs(a.own, me.PeerUrls) {
				m.host.Log.Info(
					"--initial-advertise-peer-urls differs from this member's peer URLs in the member list; keeping the member list",
					zap.Strings("peer-urls", me.PeerUrls), zap.Strings("initial-advertise-peer-urls", a.own))
			}
			m.recordPeerURLs(a.own)
			return
		case undecided:
			retry = time.After(addressInterval)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

func (m *Member) recordPeerURLs(urls []string) {
	m.host.LogError("record this member's peer URLs", m.host.Runs.NotePeerURLs(urls))
}

// reachedAt returns the URLs at which other members have connected to this one.
func (m *Member) reachedAt() (urls []string) {
	for _, p := range m.host.Mesh.Peers() {
		if p.Incoming > 0 {
			urls = append(urls, p.ReachedAt)
		}
	}
	return urls
}

// warnIfUnreachable logs a warning if this member can connect to other members but they do not
// connect back, because the startup then cannot finish. It returns once this member has caught up
// with the cluster.
func (m *Member) warnIfUnreachable(ctx context.Context) {
	for {
		select {
		case <-time.After(unreachableTimeout):
		case <-m.host.Roster.Confirmed():
			return
		case <-ctx.Done():
			return
		}
		if by := m.unreachedBy(); len(by) > 0 {
			m.host.Log.Warn("this member can reach other members, but they cannot reach it: "+
				"check its peer URLs, the names in its certificate, and firewalls",
				zap.Strings("members", by), zap.Strings("peer-urls", m.host.Roster.OwnURLs()))
			return
		}
	}
}

func (m *Member) unreachedBy() (members []string) {
	for _, p := range m.host.Mesh.Peers() {
		if p.Connected && p.Incoming == 0 && time.Since(p.Since) >= unreachableTimeout/2 {
			members = append(members, fmt.Sprintf("%x", p.Member))
		}
	}
	return members
}
