package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
)

// Kvctl runs kvctl against all members and returns its standard output. If kvctl fails, the error
// includes all its output.
func (c *Cluster) Kvctl(ctx context.Context, binary string, args ...string) ([]byte, error) {
	return kvctl(ctx, binary, c.Endpoints(), args)
}

// Kvctl runs kvctl's binary against this member alone.
func (m *Member) Kvctl(ctx context.Context, binary string, args ...string) ([]byte, error) {
	return kvctl(ctx, binary, []string{m.ClientURL}, args)
}

func kvctl(ctx context.Context, binary string, endpoints, args []string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, binary, append([]string{"--endpoints=" + strings.Join(endpoints, ",")}, args...)...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("kvctl %s: %w: %s%s", strings.Join(args, " "), err, out, stderr.String())
	}
	return out, nil
}

// Shard has the fields of `kvctl shard list` that tests use.
type Shard struct {
	ID    uint64 `json:"id"`
	Start string `json:"start"`
	// Owner is nil if the shard has no owner.
	Owner *struct {
		Name string `json:"name"`
	} `json:"owner"`
	Replicas []struct {
		Name    string `json:"name"`
		Voting  bool   `json:"voting"`
		Joining bool   `json:"joining"`
		Leaving bool   `json:"leaving"`
		Corrupt bool   `json:"corrupt"`
	} `json:"replicas"`
	SizeBytes int64  `json:"size_bytes"`
	Phase     string `json:"phase"`
	Operation string `json:"operation"`
}

// Voters returns the names of the members whose replicas vote and are not leaving.
func (s Shard) Voters() []string {
	var names []string
	for _, r := range s.Replicas {
		if r.Voting && !r.Leaving {
			names = append(names, r.Name)
		}
	}
	return names
}

// Whole reports whether a shard has exactly n replicas, all voting, a serving owner, and no
// operation in progress.
func (s Shard) Whole(n int) bool {
	return len(s.Voters()) == n && len(s.Replicas) == n && s.Operation == "" && s.Owner != nil && s.Phase == "serving"
}

// Shards runs `kvctl shard list` with any additional flags, and parses its output.
func (c *Cluster) Shards(ctx context.Context, binary string, flags ...string) ([]Shard, error) {
	out, err := c.Kvctl(ctx, binary, append(flags, "shard", "list", "-w", "json")...)
	if err != nil {
		return nil, err
	}
	var shards []Shard
	if err := json.Unmarshal(out, &shards); err != nil {
		return nil, fmt.Errorf("reading the list of shards: %w", err)
	}
	return shards, nil
}
