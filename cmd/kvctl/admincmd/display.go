package admincmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// display prints a list of shards in one output format.
type display func(io.Writer, []*kvdpb.ShardInfo) error

func displayFor(format string) (display, error) {
	switch format {
	case "simple":
		return showSimple, nil
	case "table":
		return showTable, nil
	case "json":
		return showJSON, nil
	default:
		return nil, errors.New("unsupported output format: use simple, table or json")
	}
}

var heading = []string{"ID", "START", "END", "GENERATION", "OWNER", "REPLICAS", "SIZE", "KEYS", "PHASE", "READS/S", "WRITES/S", "NOTE"}

// row formats a shard as the cells of a table row.
func row(shard *kvdpb.ShardInfo) []string {
	owner := "?"
	if shard.OwnerMemberId != 0 {
		owner = output.MemberName(shard.OwnerMemberName, shard.OwnerMemberId)
	}
	replicas := make([]string, len(shard.Replicas))
	for i, replica := range shard.Replicas {
		replicas[i] = output.MemberName(replica.MemberName, replica.MemberId)
		switch {
		case replica.Joining:
			replicas[i] += " (joining)"
		case replica.Leaving:
			replicas[i] += " (leaving)"
		case replica.NonVoting:
			replicas[i] += " (non-voting)"
		case replica.Rebuild:
			replicas[i] += " (rebuild)"
		case replica.Corrupt:
			replicas[i] += " (corrupt)"
		}
		if replica.Down {
			replicas[i] += " (down)"
		}
	}
	phase := shard.Phase
	if shard.Operation != "" {
		phase += ", " + shard.Operation
	}
	reads, writes := output.FormatTraffic(shard.Traffic)
	keys := "?"
	if shard.Keys >= 0 {
		keys = strconv.FormatInt(shard.Keys, 10)
	}
	return []string{
		strconv.FormatUint(shard.Id, 10),
		output.FormatBound(shard.Start, shard.StartInternal, "start"),
		output.FormatBound(shard.End, shard.EndInternal, "end"),
		strconv.FormatUint(shard.Generation, 10),
		owner,
		strings.Join(replicas, ", "),
		output.FormatSize(shard.SizeBytes),
		keys,
		output.OneLine(phase),
		reads,
		writes,
		output.OneLine(shard.Explanation),
	}
}

// showSimple writes aligned columns without borders.
func showSimple(w io.Writer, shards []*kvdpb.ShardInfo) error {
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, line := range rows(shards) {
		if _, err := fmt.Fprintln(columns, strings.Join(line, "\t")); err != nil {
			return err
		}
	}
	return columns.Flush()
}

func rows(shards []*kvdpb.ShardInfo) [][]string {
	lines := [][]string{heading}
	for _, shard := range shards {
		lines = append(lines, row(shard))
	}
	return lines
}

// showTable writes a table with borders.
func showTable(w io.Writer, shards []*kvdpb.ShardInfo) error {
	lines := rows(shards)
	widths := make([]int, len(heading))
	for _, line := range lines {
		for i, cell := range line {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	var table strings.Builder
	rule := func() {
		for _, width := range widths {
			table.WriteString("+" + strings.Repeat("-", width+2))
		}
		table.WriteString("+\n")
	}
	rule()
	for number, line := range lines {
		for i, cell := range line {
			table.WriteString("| " + cell + strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell)+1))
		}
		table.WriteString("|\n")
		if number == 0 {
			rule()
		}
	}
	rule()
	_, err := io.WriteString(w, table.String())
	return err
}

// memberJSON identifies a member. IDs are numbers, as in etcdctl's JSON output.
type memberJSON struct {
	MemberID uint64 `json:"member_id"`
	Name     string `json:"name"`
}

type replicaJSON struct {
	ReplicaID uint64 `json:"replica_id"`
	memberJSON
	Voting  bool `json:"voting"`
	Joining bool `json:"joining,omitempty"`
	Leaving bool `json:"leaving,omitempty"`
	Rebuild bool `json:"rebuild,omitempty"`
	Corrupt bool `json:"corrupt,omitempty"`
	Down    bool `json:"down,omitempty"`
}

// shardJSON is the JSON form of a shard. Start and End are formatted by output.FormatKey, and are
// empty at the ends of the key space.
type shardJSON struct {
	ID            uint64        `json:"id"`
	Start         string        `json:"start"`
	End           string        `json:"end"`
	StartInternal bool          `json:"start_internal,omitempty"`
	EndInternal   bool          `json:"end_internal,omitempty"`
	Generation    uint64        `json:"generation"`
	Owner         *memberJSON   `json:"owner"`
	Epoch         uint64        `json:"epoch"`
	Replicas      []replicaJSON `json:"replicas"`
	SizeBytes     *int64        `json:"size_bytes"`
	Keys          *int64        `json:"keys"`
	Phase         string        `json:"phase"`
	Operation     string        `json:"operation,omitempty"`
	AppliedIndex  uint64        `json:"applied_index"`
	Revision      int64         `json:"revision"`
	Reads         *float64      `json:"reads_per_second"`
	Writes        *float64      `json:"writes_per_second"`
	Explanation   string        `json:"explanation,omitempty"`
}

// showJSON writes an array of objects. Unknown values are null.
func showJSON(w io.Writer, shards []*kvdpb.ShardInfo) error {
	all := make([]shardJSON, len(shards))
	for i, shard := range shards {
		one := shardJSON{
			ID: shard.Id, Start: jsonBound(shard.Start), End: jsonBound(shard.End),
			StartInternal: shard.StartInternal, EndInternal: shard.EndInternal,
			Generation: shard.Generation, Epoch: shard.Epoch, Phase: shard.Phase, Operation: shard.Operation,
			AppliedIndex: shard.AppliedIndex, Revision: shard.Revision,
			Explanation: shard.Explanation,
			SizeBytes:   known(shard.SizeBytes), Keys: known(shard.Keys), Replicas: make([]replicaJSON, len(shard.Replicas)),
		}
		if t := shard.Traffic; t != nil {
			one.Reads, one.Writes = &t.Reads, &t.Writes
		}
		if shard.OwnerMemberId != 0 {
			one.Owner = &memberJSON{shard.OwnerMemberId, shard.OwnerMemberName}
		}
		for j, replica := range shard.Replicas {
			one.Replicas[j] = replicaJSON{replica.ReplicaId, memberJSON{replica.MemberId, replica.MemberName},
				!replica.NonVoting, replica.Joining, replica.Leaving, replica.Rebuild, replica.Corrupt, replica.Down}
		}
		all[i] = one
	}
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	return encoder.Encode(all)
}

func jsonBound(key []byte) string {
	if len(key) == 0 {
		return ""
	}
	return output.FormatKey(key)
}

func known(n int64) *int64 {
	if n < 0 {
		return nil
	}
	return &n
}
