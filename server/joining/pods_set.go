package joining

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const (
	// accountDir is where Kubernetes mounts the credentials of the pod's service account.
	accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"
	// kubernetesTimeout limits one request to the Kubernetes API.
	kubernetesTimeout = 5 * time.Second
	// maxResponseBytes limits the size of a response from the Kubernetes API. That is enough for
	// any object, because Kubernetes stores objects in etcd, whose limit is 1.5 MiB.
	maxResponseBytes = 4 << 20
)

// StatefulSet is a client of the Kubernetes API for one StatefulSet.
type StatefulSet struct {
	name, namespace string
	api             *url.URL
	tokenFile       string
	client          *http.Client
}

// OpenStatefulSet returns a client that uses the pod's environment variables and service account.
func OpenStatefulSet(name string, getenv func(string) string) (*StatefulSet, error) {
	host, port := getenv("KUBERNETES_SERVICE_HOST"), getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("this process is not running in a pod: KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set")
	}
	return open(name, &url.URL{Scheme: "https", Host: net.JoinHostPort(host, port)}, accountDir)
}

func open(name string, api *url.URL, account string) (*StatefulSet, error) {
	namespace, err := os.ReadFile(filepath.Join(account, "namespace"))
	if err != nil {
		return nil, fmt.Errorf("the pod has no service account: %w", err)
	}
	authorities, err := os.ReadFile(filepath.Join(account, "ca.crt"))
	if err != nil {
		return nil, fmt.Errorf("the pod has no service account: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(authorities) {
		return nil, fmt.Errorf("%s contains no certificate", filepath.Join(account, "ca.crt"))
	}
	return &StatefulSet{
		name: name, namespace: strings.TrimSpace(string(namespace)), api: api, tokenFile: filepath.Join(account, "token"),
		client: &http.Client{
			Timeout:   kubernetesTimeout,
			Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}},
		},
	}, nil
}

// statefulSet holds the fields of a StatefulSet that this package needs.
type statefulSet struct {
	Metadata struct {
		DeletionTimestamp *string `json:"deletionTimestamp"`
	} `json:"metadata"`
	Spec struct {
		Replicas *int `json:"replicas"`
		Ordinals struct {
			Start int `json:"start"`
		} `json:"ordinals"`
		VolumeClaimTemplates []struct {
			Metadata struct {
				Name string `json:"name"`
			} `json:"metadata"`
		} `json:"volumeClaimTemplates"`
	} `json:"spec"`
}

// read returns the current StatefulSet, or nil if it does not exist.
func (s *StatefulSet) read(ctx context.Context) (*statefulSet, error) {
	body, status, err := s.request(ctx, http.MethodGet, "/apis/apps/v1/namespaces", s.namespace, "statefulsets", s.name)
	switch {
	case err != nil:
		return nil, err
	case status == http.StatusNotFound:
		return nil, nil
	case status != http.StatusOK:
		return nil, fmt.Errorf("read the StatefulSet %s/%s: the Kubernetes API returned %d: %s",
			s.namespace, s.name, status, reason(body))
	}
	set := &statefulSet{}
	if err := json.Unmarshal(body, set); err != nil {
		return nil, fmt.Errorf("read the StatefulSet %s/%s: %w", s.namespace, s.name, err)
	}
	return set, nil
}

// runs reports whether the StatefulSet exists, is not being deleted, and wants at least one pod.
func (s *statefulSet) runs() bool {
	return s != nil && s.Metadata.DeletionTimestamp == nil && (s.Spec.Replicas == nil || *s.Spec.Replicas > 0)
}

// dismisses reports whether the StatefulSet was scaled down so far that it will not recreate pod.
// Scaling to zero replicas only pauses the cluster, so it returns false in that case.
func (s *StatefulSet) dismisses(set *statefulSet, pod string) bool {
	ordinal, ok := s.ordinal(pod)
	if !ok || !set.runs() || set.Spec.Replicas == nil {
		return false
	}
	return ordinal >= set.Spec.Ordinals.Start+*set.Spec.Replicas
}

// ordinal returns the number in a pod's name. ok is false if the pod is not in this StatefulSet.
func (s *StatefulSet) ordinal(pod string) (n int, ok bool) {
	text, ok := strings.CutPrefix(pod, s.name+"-")
	if !ok {
		return 0, false
	}
	n, err := strconv.Atoi(text)
	return n, err == nil && n >= 0 && strconv.Itoa(n) == text
}

// dropClaims deletes a pod's PersistentVolumeClaims. Kubernetes keeps them until the pod is gone.
func (s *StatefulSet) dropClaims(ctx context.Context, set *statefulSet, pod string) error {
	for _, t := range set.Spec.VolumeClaimTemplates {
		claim := t.Metadata.Name + "-" + pod
		body, status, err := s.request(ctx, http.MethodDelete, "/api/v1/namespaces", s.namespace, "persistentvolumeclaims", claim)
		switch {
		case err != nil:
			return err
		case status >= http.StatusMultipleChoices && status != http.StatusNotFound:
			return fmt.Errorf("delete the PersistentVolumeClaim %s/%s: the Kubernetes API returned %d: %s",
				s.namespace, claim, status, reason(body))
		}
	}
	return nil
}

func (s *StatefulSet) request(ctx context.Context, method string, path ...string) (body []byte, status int, err error) {
	// Read the token for every request, because Kubernetes renews it while the pod runs.
	token, err := os.ReadFile(s.tokenFile)
	if err != nil {
		return nil, 0, fmt.Errorf("read the token of the service account: %w", err)
	}
	req, err := http.NewRequestWithContext(ctx, method, s.api.JoinPath(path...).String(), http.NoBody)
	if err != nil {
		return nil, 0, fmt.Errorf("query the Kubernetes API: %w", err)
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	req.Header.Set("Accept", "application/json")
	resp, err := s.client.Do(req)
	if err != nil {
		return nil, 0, fmt.Errorf("query the Kubernetes API: %w", err)
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return nil, 0, fmt.Errorf("read the response of the Kubernetes API: %w", err)
	}
	return body, resp.StatusCode, nil
}

// reason returns the message in an error response.
func reason(body []byte) string {
	var status struct {
		Message string `json:"message"`
	}
	if err := json.Unmarshal(body, &status); err != nil {
		return "no reason given"
	}
	return status.Message
}

const (
	// NodeVariable is the environment variable that holds the name of the pod's node.
	NodeVariable = "POD_NODE"
	zoneLabel    = "topology.kubernetes.io/zone"
)

// Zone returns the zone label of a node, or "" if the node has none.
func (s *StatefulSet) Zone(ctx context.Context, node string) (string, error) {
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
