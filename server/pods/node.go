package pods

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

const (
	// NodeVariable is the environment variable that holds the name of the pod's node.
	NodeVariable = "POD_NODE"
	zoneLabel    = "topology.kubernetes.io/zone"
)

// Zone returns the zone label of a node, or "" if the node has none.
func (s *Set) Zone(ctx context.Context, node string) (string, error) {
	body, status, err := s.request(ctx, http.MethodGet, "/api/v1/nodes", node)
	if err != nil {
		return "", err
	}
	if status != http.StatusOK {
		return "", fmt.Errorf("read the node %s: the Kubernetes API returned %d: %s", node, status, reason(body))
	}
	var n struct {
		Metadata struct {
			Labels map[string]string `json:"labels"`
		} `json:"metadata"`
	}
	if err := json.Unmarshal(body, &n); err != nil {
		return "", fmt.Errorf("read the node %s: %w", node, err)
	}
	return n.Metadata.Labels[zoneLabel], nil
}
