package usage

import (
	"cmp"
	"slices"
	"unique"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxClients is how many clients are remembered per key range in the current time interval.
// pastClients is the same limit for a completed interval.
const (
	maxClients  = 8
	pastClients = 4
)

// Client is the host and, with authentication, the user that sent a request.
type Client struct{ Address, User string }

// share holds the number of reads and writes that one client sent for a key range. A []share is
// never modified after it is built.
type share struct {
	client        unique.Handle[Client]
	reads, writes float32
}

func (s *share) weight() float32 { return s.reads + s.writes }

// mergeShares adds up the per-client request counts of two key ranges, and keeps at most limit
// clients. It uses the Misra-Gries algorithm: the count of the busiest dropped client is subtracted
// from every remaining client. A client with more than 1/(limit+1) of all requests is therefore
// always kept.
func mergeShares(a, b []share, limit int) []share {
	if len(b) == 0 && len(a) <= limit {
		return a
	}
	all := make([]share, len(a), len(a)+len(b))
	copy(all, a)
	for _, s := range b {
		if i := slices.IndexFunc(all, func(o share) bool { return o.client == s.client }); i >= 0 {
			all[i].reads += s.reads
			all[i].writes += s.writes
		} else {
			all = append(all, s)
		}
	}
	if len(all) <= limit {
		return all
	}
	slices.SortFunc(all, func(a, b share) int { return cmp.Compare(b.weight(), a.weight()) })
	least := all[limit].weight()
	all = all[:limit]
	for i := range all {
		rest := 1 - least/max(all[i].weight(), 1e-9)
		all[i].reads *= rest
		all[i].writes *= rest
	}
	return slices.Clone(slices.DeleteFunc(all, func(s share) bool { return s.weight() <= 0 }))
}

// tally sums the requests of each client over several time intervals.
type tally map[unique.Handle[Client]]*kvdpb.Traffic

// add adds each client's request counts for the key range s to that client's totals in t. The
// counts are first multiplied by part, a fraction.
func (t tally) add(s spot, part float64) {
	for _, c := range s.clients {
		sum := t[c.client]
		if sum == nil {
			sum = &kvdpb.Traffic{}
			t[c.client] = sum
		}
		sum.Reads += float64(c.reads) * part
		sum.Writes += float64(c.writes) * part
	}
}

// busiest returns the n clients with the most requests.
func (t tally) busiest(n int) []*kvdpb.HeatClient {
	all := make([]*kvdpb.HeatClient, 0, len(t))
	for client, traffic := range t {
		who := client.Value()
		all = append(all, &kvdpb.HeatClient{Address: who.Address, User: who.User, Traffic: traffic})
	}
	return Busiest(all, n)
}

// Busiest returns the n clients with the most requests. It sorts the given slice in place.
func Busiest(all []*kvdpb.HeatClient, n int) []*kvdpb.HeatClient {
	slices.SortFunc(all, func(a, b *kvdpb.HeatClient) int {
		return cmp.Or(cmp.Compare(b.Traffic.Reads+b.Traffic.Writes, a.Traffic.Reads+a.Traffic.Writes),
			cmp.Compare(a.Address, b.Address), cmp.Compare(a.User, b.User))
	})
	return all[:min(n, len(all))]
}
