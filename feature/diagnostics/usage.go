package diagnostics

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// usageCounts sums the sizes of keys by key prefix and by Kubernetes resource kind.
type usageCounts struct {
	// limit is the maximum number of prefixes, and of resource kinds, in the result. Up to twice as
	// many are tracked.
	limit           int
	total           use
	prefixes, kinds map[string]*use
	// Each store's keys are sampled in consecutive key ranges, called parts (see type spread). The
	// parts are numbered across all stores. The field part is the number of the current store's
	// first part. The field last is the number of the most recently sampled part.
	part, last int
}

// use accumulates the totals for one kvdpb.SpaceUse: one prefix, one resource kind, or all keys.
type use struct {
	keys, live, versions, history float64
	liveSpread, historySpread     spread
}

func newUsage(limit int) *usageCounts {
	return &usageCounts{limit: limit, prefixes: map[string]*use{}, kinds: map[string]*use{}}
}

// add adds a sampled key that represents weight keys.
func (u *usageCounts) add(prefix []byte, s *mvcc.Surveyed, weight float64) {
	key, ok := keyspace.UserKey(s.Key)
	if !ok {
		return
	}
	one := use{live: float64(s.LiveBytes) * weight, versions: float64(s.Old) * weight, history: float64(s.OldBytes) * weight}
	if s.Live {
		one.keys = weight
	}
	// The sampled key stands for weight keys, but only its own size was measured. guessed is the
	// extrapolated fraction of the estimate, and only that fraction adds to the sampling error.
	guessed := 1 - 1/max(weight, 1)
	into := func(sum *use) {
		sum.add(&one)
		sum.liveSpread.add(u.part+s.Part, one.live*guessed)
		sum.historySpread.add(u.part+s.Part, one.history*guessed)
	}
	into(&u.total)
	into(u.find(u.prefixes, string(group(prefix, key))))
	if k := kind(key); k != "" {
		into(u.find(u.kinds, k))
	}
	u.last = u.part + s.Part
}

// next must be called before the samples of another store are added. The sampling error is
// estimated by comparing sampled key ranges that have consecutive numbers. next leaves a gap in the
// numbering, so that ranges of different stores are never compared.
func (u *usageCounts) next() { u.part = u.last + 2 }

func (u *use) add(o *use) {
	u.keys += o.keys
	u.live += o.live
	u.versions += o.versions
	u.history += o.history
}

// find returns the running total for name, and creates it if needed.
func (u *usageCounts) find(all map[string]*use, name string) *use {
	sum := all[name]
	if sum == nil {
		if len(all) >= 2*u.limit {
			// Evict the smallest entries. Keys arrive in order, so an evicted entry is unlikely to
			// grow later.
			for _, small := range sorted(all)[u.limit:] {
				delete(all, small)
			}
		}
		sum = &use{}
		all[name] = sum
	}
	return sum
}

// merge adds the results of another member.
func (u *usageCounts) merge(part *kvdpb.SpaceResponse) {
	u.total.merge(part.Total)
	for _, p := range part.Prefixes {
		u.find(u.prefixes, string(p.Prefix)).merge(p)
	}
	for _, k := range part.Kinds {
		u.find(u.kinds, k.Kind).merge(k)
	}
}

func (u *use) merge(p *kvdpb.SpaceUse) {
	u.add(&use{keys: float64(p.GetKeys()), live: float64(p.GetLiveBytes()), versions: float64(p.GetHistoryVersions()), history: float64(p.GetHistoryBytes())})
	u.liveSpread.merge(p.GetLiveErrorBytes())
	u.historySpread.merge(p.GetHistoryErrorBytes())
}

func (u *use) proto() *kvdpb.SpaceUse {
	return &kvdpb.SpaceUse{
		Keys: int64(u.keys + 0.5), LiveBytes: int64(u.live + 0.5), HistoryVersions: int64(u.versions + 0.5), HistoryBytes: int64(u.history + 0.5),
		LiveErrorBytes: u.liveSpread.margin(u.live), HistoryErrorBytes: u.historySpread.margin(u.history),
	}
}

// writeTo writes the total and the largest prefixes and kinds to resp.
func (u *usageCounts) writeTo(resp *kvdpb.SpaceResponse, limit int) {
	resp.Total = u.total.proto()
	for _, name := range first(sorted(u.prefixes), limit) {
		p := u.prefixes[name].proto()
		p.Prefix = []byte(name)
		resp.Prefixes = append(resp.Prefixes, p)
	}
	for _, name := range first(sorted(u.kinds), limit) {
		k := u.kinds[name].proto()
		k.Kind = name
		resp.Kinds = append(resp.Kinds, k)
	}
}

func first(names []string, limit int) []string { return names[:min(limit, len(names))] }

// sorted returns the names in descending order of size.
func sorted(all map[string]*use) []string {
	names := slices.Collect(maps.Keys(all))
	slices.SortFunc(names, func(a, b string) int {
		x, y := all[a], all[b]
		return cmp.Or(cmp.Compare(y.live+y.history, x.live+x.history), cmp.Compare(a, b))
	})
	return names
}

// maxName is how many bytes a reported key prefix may extend beyond the requested prefix.
const maxName = 64

// group returns the prefix under which key is counted in a space usage report. That is the
// requested prefix, extended with the key's bytes up to the next slash or colon, or else up to the
// first digit. If the requested prefix is empty, group returns usage.Prefix(key), as the traffic
// statistics do.
func group(prefix, key []byte) []byte {
	if len(prefix) == 0 {
		return usage.Prefix(key)
	}
	rest := key[len(prefix):]
	rest = rest[:min(len(rest), maxName)]
	end := 0
	if len(rest) > 1 {
		end = bytes.IndexAny(rest[1:], "/:") + 2
	}
	if end <= 1 {
		end = bytes.IndexAny(rest, "0123456789")
	}
	if end <= 0 {
		end = len(rest)
	}
	return key[:len(prefix)+end]
}

// kubernetesPrefixes lists the key prefixes of Kubernetes objects: kube-apiserver's default, and
// OpenShift's.
var kubernetesPrefixes = []string{"/registry/", "/kubernetes.io/"}

// renamed maps storage names to API resource names, where the two differ.
var renamed = map[string]string{"minions": "nodes", "services/specs": "services", "services/endpoints": "endpoints"}

// kind returns the Kubernetes resource that a key belongs to, or "" for other keys. Resources of
// extension API groups are stored under the group's name, which contains dots.
func kind(key []byte) string {
	for _, store := range kubernetesPrefixes {
		rest, ok := strings.CutPrefix(string(key[:min(len(key), 512)]), store)
		if !ok {
			continue
		}
		parts := strings.SplitN(rest, "/", 3)
		if len(parts) < 2 || parts[0] == "" || !utf8.ValidString(parts[0]+parts[1]) {
			return ""
		}
		switch two := parts[0] + "/" + parts[1]; {
		case renamed[parts[0]] != "":
			return renamed[parts[0]]
		case renamed[two] != "":
			return renamed[two]
		case strings.Contains(parts[0], ".") && len(parts) == 3:
			return parts[1] + "." + parts[0]
		}
		return parts[0]
	}
	return ""
}

// spread estimates the sampling error of a size that is extrapolated from samples. The key range is
// divided into consecutive subranges, called parts, and only the first keys of each part are read.
// Neighboring parts hold similar data, so the difference between their estimated sizes approximates
// the error of each estimate. The error is larger for a part in which only some keys belong to the
// measured set, such as the keys of one prefix.
type spread struct {
	// variance is accumulated over the finished parts of the key range. here is the extrapolated
	// size of the current part in bytes, and before is the size of the preceding part.
	variance, here, before float64
	part                   int
}

// add adds extrapolated bytes to the given part of the sampled key range. Parts must be added in
// ascending order.
func (s *spread) add(part int, bytes float64) {
	if part != s.part {
		s.end()
		if part == s.part+1 {
			s.before = s.here
		} else {
			s.variance += s.here * s.here / 2
			s.before = 0
		}
		s.part, s.here = part, 0
	}
	s.here += bytes
}

// end finishes the current subrange of keys. It adds half the squared difference between the
// estimated sizes of that subrange and the preceding one to the variance.
func (s *spread) end() {
	difference := s.here - s.before
	s.variance += difference * difference / 2
}

// merge adds the margin of error of another member's independent estimate.
func (s *spread) merge(margin int64) {
	s.variance += float64(margin) * float64(margin) / (marginStdDevs * marginStdDevs)
}

// marginStdDevs is the number of standard deviations for a 95% confidence interval.
const marginStdDevs = 2

// margin returns the margin of error of a sum, at most the sum itself.
func (s spread) margin(sum float64) int64 {
	s.end()
	return int64(min(marginStdDevs*math.Sqrt(s.variance+s.here*s.here/2), sum) + 0.5)
}
