package chart

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const shop = `
apiVersion: v1
kind: Namespace
metadata: {name: NAME}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: NAME}
data: {colour: blue}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: NAME}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: NAME}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: "localhost/pause:1", imagePullPolicy: Never}]
---
apiVersion: v1
kind: Pod
metadata: {name: alone, namespace: NAME}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: alone, image: "localhost/pause:1", imagePullPolicy: Never}]
`

// nodeStore runs kvctl against the tenant that stores the API server's data.
func nodeStore(t *testing.T, args ...string) string {
	t.Helper()
	return run(t, storeKvctl, append([]string{"--tenant=node"}, args...)...)
}

// deploy creates a namespace with a running Deployment.
func deploy(t *testing.T, name string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), name+".yaml")
	require.NoError(t, os.WriteFile(file, []byte(strings.ReplaceAll(shop, "NAME", name)), 0o600))
	run(t, "kubectl", "apply", "-f", file)
	runs(t, name)
}

func runs(t *testing.T, name string) {
	t.Helper()
	run(t, "kubectl", "-n", name, "rollout", "status", "deployment/web", "--timeout="+stepTimeout.String())
	run(t, "kubectl", "-n", name, "wait", "pods", "-l", "app=web", "--for=condition=Ready", "--timeout="+stepTimeout.String())
}

// TestUndoRestoresDeletedNamespaceAndItsPodsRunAgain deletes a namespace and restores it with kvctl
// undo. Its pods must run again.
func TestUndoRestoresDeletedNamespaceAndItsPodsRunAgain(t *testing.T) {
	needsNode(t)
	deploy(t, "shop")
	objects := func() string {
		return run(t, "kubectl", "-n", "shop", "get", "configmaps,services,deployments,replicasets", "-o",
			`jsonpath={range .items[*]}{.kind} {.metadata.name} {.metadata.uid} {.spec.clusterIP}{"\n"}{end}`)
	}
	before := objects()
	address := func() string {
		return run(t, "kubectl", "-n", "shop", "get", "pod", "alone", "-o", "jsonpath={.status.podIP}")
	}
	old := address()
	var now struct {
		Header struct{ Revision json.Number }
	}
	require.NoError(t, json.Unmarshal([]byte(nodeStore(t, "get", "none", "-w", "json")), &now))

	run(t, "kubectl", "delete", "namespace", "shop", "--timeout="+stepTimeout.String())
	t.Log(nodeStore(t, "undo", "/registry/", "--prefix", "--to-rev", now.Header.Revision.String(), "--deleted-only", "--namespace", "shop", "--yes"))
	runs(t, "shop")

	// A pod without a controller is restored too, and starts again with a new address.
	require.Eventually(t, func() bool { now := address(); return now != "" && now != old }, stepTimeout, pollInterval)

	// Once the garbage collector has deleted a later namespace, it has also seen the restored
	// objects.
	deploy(t, "marker")
	run(t, "kubectl", "delete", "namespace", "marker", "--timeout="+stepTimeout.String())
	runs(t, "shop")
	require.Equal(t, before, objects())
	run(t, "kubectl", "-n", "shop", "scale", "deployment/web", "--replicas=3")
	runs(t, "shop")
	run(t, "kubectl", "delete", "namespace", "shop", "--wait=false")
}
