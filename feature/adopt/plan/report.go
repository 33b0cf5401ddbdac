package plan

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
)

// Member is a member of the etcd cluster.
type Member struct {
	ID       uint64   `json:"id"`
	Name     string   `json:"name"`
	PeerURLs []string `json:"peer_urls"`
}

// Report is the state of a member during the conversion.
type Report struct {
	Cluster uint64 `json:"cluster"`
	Member  uint64 `json:"member"`
	// Term is the highest Raft term that the member has seen.
	Term uint64 `json:"term"`
	// LastTerm and LastIndex identify the last entry of the member's log.
	LastTerm  uint64 `json:"last_term"`
	LastIndex uint64 `json:"last_index"`
	// Members is the configuration at the end of the log. Voters also has the members whose removal
	// may not be committed. Both are sorted by ID, and include the reporting member.
	Members []Member `json:"members"`
	Voters  []Member `json:"voters"`
	// Removed holds the IDs of the members whose removal is known to be committed.
	Removed []uint64 `json:"removed,omitempty"`
	Data    Data     `json:"data"`
	// Digests holds the member's side of its comparison with each other voter, by that voter's ID.
	Digests map[uint64]Digest `json:"digests,omitempty"`
	// Bytes and StoreBytes estimate the sizes of the file that a replay of the member's log writes,
	// and of the stores that are built from it.
	Bytes      int64 `json:"bytes"`
	StoreBytes int64 `json:"store_bytes"`
	// SpaceFor is the Bytes of a source for which the member has found enough disk space.
	SpaceFor int64 `json:"space_for,omitempty"`
	// Unfit says why the member's log cannot be replayed, and what to do. Such a member can still
	// take the data from a member whose log is at least as up to date.
	Unfit string `json:"unfit,omitempty"`
	// Fence is the ID of the member's fence, or 0 if etcd can still start on its directory.
	Fence uint64 `json:"fence,omitempty"`
	// Plan is set once the member has durably stored the plan and its file.
	Plan *Plan `json:"plan,omitempty"`
}

// newerThan orders logs as Raft does. Among equal logs, one that can be replayed wins, then the
// smaller file, and then the higher member ID.
func (r *Report) newerThan(o *Report) bool {
	if order := cmp.Or(cmp.Compare(r.LastTerm, o.LastTerm), cmp.Compare(r.LastIndex, o.LastIndex)); order != 0 {
		return order > 0
	}
	if fit := r.Unfit == ""; fit != (o.Unfit == "") {
		return fit
	}
	if r.Unfit == "" && r.Bytes != o.Bytes {
		return r.Bytes < o.Bytes
	}
	return r.Member > o.Member
}

// Plan describes the kvd cluster and the snapshot file that it starts from.
type Plan struct {
	// Source is the member whose log was replayed.
	Source uint64 `json:"source"`
	// Term is the highest Raft term that a voter has seen.
	Term    uint64   `json:"term"`
	Members []Member `json:"members"`
	// Fences holds the fence ID of each voter, by member ID.
	Fences map[uint64]uint64 `json:"fences"`
	SHA256 []byte            `json:"sha256"`
	Size   int64             `json:"size"`
	// Base is set if the file is only an extract of the source's database with that name. The
	// source is then the only member, and the file has no checksum.
	Base string `json:"base,omitempty"`
}

// ID identifies the plan, and becomes the cluster's incarnation ID. It is 0 only for a nil plan.
func (p *Plan) ID() uint64 {
	if p == nil {
		return 0
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %v %x", p.Source, p.Fences, p.SHA256)) // fmt sorts maps
	return binary.BigEndian.Uint64(sum[:]) | 1
}

// outdated reports whether a member has undone the fence that the plan names.
func (p *Plan) outdated(reports map[uint64]*Report) bool {
	return slices.ContainsFunc(p.Members, func(m Member) bool { return reports[m.ID] != nil && reports[m.ID].Fence != p.Fences[m.ID] })
}

func includes(members []Member, id uint64) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
}
