package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/server/internal/joining"
)

// Members move: to a new lease of DHCP, in a new pod, to another host. A member that comes back
// says in the handshake where it is, and the others call it there at once (multiraft/peer). The
// member list follows, so that the next run of each member and those that join find it as well:
//
//   - The member itself changes it, once it is part of the cluster again, and only to peer URLs at
//     which another member has reached it.
//   - Only new flags are news. A run with those of the run before leaves the list alone, and so
//     does one that others reach by the list: `member update` is never taken back by a process that
//     was not told of it.
//   - It does so once in a run. Whoever changes the list meanwhile knows better.

const (
	// unreachedAfter is how long a member that starts waits for others that it reaches to connect,
	// until it says so.
	unreachedAfter = 5 * time.Second
	// addressPause is how often a member looks at which URLs others have reached it.
	addressPause = time.Second
)

// address is what decides whether a member changes its peer URLs in the member list.
type address struct {
	// listed are those in the list, own those that the member was given in this run, and former in
	// the run before; that is empty where nobody knows.
	listed, own, former []string
	// reached are those at which others have connected, with "" for a member that does not say and
	// so goes by the list. alone: there are no others.
	reached []string
	alone   bool
}

type addressVerdict int

const (
	listStands addressVerdict = iota
	listFollows
	nobodyKnows
)

func (a *address) verdict() addressVerdict {
	switch {
	case sameURLs(a.own, a.listed), sameURLs(a.own, a.former):
		return listStands
	case a.alone && len(a.former) == 0:
		return listStands
	case a.alone:
		return listFollows
	case slices.ContainsFunc(a.reached, a.byList):
		return listStands
	case joining.SharesURL(a.reached, a.own):
		return listFollows
	}
	return nobodyKnows
}

// byList tells whether a member that came by a URL shows that the list is right. One that is among
// new flags, too, shows nothing.
func (a *address) byList(url string) bool {
	isNews := len(a.former) > 0 && slices.Contains(a.own, url)
	return url == "" || slices.Contains(a.listed, url) && !isNews
}

func sameURLs(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// moveInList brings this member's peer URLs in the member list up to date if it has moved.
func (m *Member) moveInList(ctx context.Context) {
	a := address{own: m.host.Config.AdvertisePeerURLs.StringSlice(), former: m.host.Runs.PeerURLs()}
	told := false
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
			verdict = listStands
		}
		var retry <-chan time.Time
		switch verdict {
		case listFollows:
			_, err := m.cluster.Placement.SetPeerURLs(ctx, m.host.Identity.Member, a.own)
			if err == nil {
				m.host.Log.Info("this member has moved: changed its peer URLs in the member list",
					zap.Strings("peer-urls", a.own), zap.Strings("former-peer-urls", a.listed))
				m.notePeerURLs(a.own)
				return
			}
			if ctx.Err() != nil {
				return
			}
			// Most likely another member has moved as well, and the list still has it there.
			if !told {
				m.host.Log.Warn("this member has moved, but its peer URLs in the member list could not be updated yet",
					zap.Strings("peer-urls", a.own), zap.Error(err))
			}
			told = true
		case listStands:
			if !sameURLs(a.own, me.PeerUrls) {
				m.host.Log.Info(
					"--initial-advertise-peer-urls differs from this member's peer URLs in the member list; keeping the member list",
					zap.Strings("peer-urls", me.PeerUrls), zap.Strings("initial-advertise-peer-urls", a.own))
			}
			m.notePeerURLs(a.own)
			return
		case nobodyKnows:
			retry = time.After(addressPause)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

func (m *Member) notePeerURLs(urls []string) {
	m.host.LogError("record this member's peer URLs", m.host.Runs.NotePeerURLs(urls))
}

// reachedAt are the URLs at which other members have connected to this one.
func (m *Member) reachedAt() (urls []string) {
	for _, p := range m.host.Mesh.Peers() {
		if p.Incoming > 0 {
			urls = append(urls, p.ReachedAt)
		}
	}
	return urls
}

// tellWhenUnreached says in the log if members that this one reaches do not connect to it, which
// then waits for the cluster in vain. It looks until the cluster has answered.
func (m *Member) tellWhenUnreached(ctx context.Context) {
	for {
		select {
		case <-time.After(unreachedAfter):
		case <-m.host.Roster.Confirmed():
			return
		case <-ctx.Done():
			return
		}
		if by := m.unreachedBy(); len(by) > 0 {
			m.host.Log.Warn("this member can reach other members, but they cannot reach it: "+
				"check its peer URLs, the names in its certificate, and firewalls; "+
				"if the other members run an older release, update the peer URLs with `kvctl member update`",
				zap.Strings("members", by), zap.Strings("peer-urls", m.host.Roster.OwnURLs()))
			return
		}
	}
}

func (m *Member) unreachedBy() (members []string) {
	for _, p := range m.host.Mesh.Peers() {
		if p.Connected && p.Incoming == 0 && time.Since(p.Since) >= unreachedAfter/2 {
			members = append(members, fmt.Sprintf("%x", p.Member))
		}
	}
	return members
}
