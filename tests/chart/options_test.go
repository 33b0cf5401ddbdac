package chart

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// object holds the fields of a Kubernetes object that the tests check.
type object struct {
	Kind     string
	Metadata struct {
		Name   string
		Labels map[string]string
	}
	Spec struct {
		DNSNames []string `yaml:"dnsNames"`
		Groups   []struct{ Rules []any }
		Template struct {
			Spec struct {
				Containers []struct {
					Args         []string
					Env          []named
					VolumeMounts []named `yaml:"volumeMounts"`
				}
				Volumes []named
			}
		}
	}
	Data map[string]string
}

type named struct{ Name string }

// rendered renders the chart with a values file, and returns the objects by kind and name.
func rendered(t *testing.T, values string) map[string]object {
	t.Helper()
	file := filepath.Join(t.TempDir(), "values.yaml")
	require.NoError(t, os.WriteFile(file, []byte(values), 0o600))
	d := yaml.NewDecoder(strings.NewReader(run(t, "helm", "template", "store", os.Getenv("KVD_TEST_CHART"), "-f", file)))
	objects := map[string]object{}
	for {
		var o object
		err := d.Decode(&o)
		if errors.Is(err, io.EOF) {
			return objects
		}
		require.NoError(t, err)
		objects[o.Kind+" "+o.Metadata.Name] = o
	}
}

// The test node has neither cert-manager nor the Prometheus operator, so their objects are only
// rendered.
func TestChartRendersCertManagerAndPrometheusObjects(t *testing.T) {
	needsNode(t)
	objects := rendered(t, `
auth: {enabled: true, secret: own}
tls:
  client: {enabled: true, issuer: {name: ca, kind: ClusterIssuer}}
  peer: {enabled: true, secret: own}
tenants: {domain: kvd.example, allowHostAccess: true, clientURLs: ["https://{tenant}.kvd.example:443"]}
metrics: {serviceMonitor: {enabled: true}, alerts: {enabled: true, labels: {release: x}}, dashboard: {enabled: true}}
`)
	require.Contains(t, objects["Certificate store-kvd-client"].Spec.DNSNames, "*.store-kvd-peers.default.svc.cluster.local")
	require.Contains(t, objects["Certificate store-kvd-client"].Spec.DNSNames, "*.kvd.example")
	require.Subset(t, objects["StatefulSet store-kvd"].Spec.Template.Spec.Containers[0].Args,
		[]string{"--tenant-domain=kvd.example", "--tenant-allow-host-access", "--tenant-client-urls=https://{tenant}.kvd.example:443"})
	require.NotContains(t, objects, "Certificate store-kvd-peer", "its secret is given")
	require.Contains(t, objects, "ServiceMonitor store-kvd")
	alerts := objects["PrometheusRule store-kvd"]
	require.Equal(t, "x", alerts.Metadata.Labels["release"])
	require.NotEmpty(t, alerts.Spec.Groups)
	require.NotEmpty(t, alerts.Spec.Groups[0].Rules)
	require.Contains(t, objects["ConfigMap store-kvd-dashboard"].Data["kvd-dashboard.json"], `"title": "kvd"`)
}

func TestChartRendersTenantListAsConfigMapAndJob(t *testing.T) {
	needsNode(t)
	require.NotContains(t, rendered(t, "auth: {enabled: false}"), "Job store-kvd-tenants")
	objects := rendered(t, "{auth: {enabled: false}, tenants: {prune: true, list: [{name: a, limits: {watches: 1000000}}]}}")
	require.Equal(t, `{"tenants":[{"limits":{"watches":1000000},"name":"a"}]}`, objects["ConfigMap store-kvd-tenants"].Data["tenants.yaml"])
	require.Contains(t, objects["Job store-kvd-tenants"].Spec.Template.Spec.Containers[0].Args, "--prune=true")
}

func TestChartMountsExtraVolumes(t *testing.T) {
	needsNode(t)
	pod := rendered(t, `
auth: {enabled: false}
extraVolumes: [{name: s3-ca, configMap: {name: s3-ca}}]
extraVolumeMounts: [{name: s3-ca, mountPath: /etc/kvd/s3}]
`)["StatefulSet store-kvd"].Spec.Template.Spec
	require.Contains(t, pod.Volumes, named{"s3-ca"})
	require.Contains(t, pod.Containers[0].VolumeMounts, named{"s3-ca"})
}

func TestMembersJoinWithoutCertificateOnlyBehindProtectedPeerPort(t *testing.T) {
	needsNode(t)
	for values, want := range map[string]bool{
		"{auth: {enabled: true, secret: s}, networkPolicy: {enabled: true}}":                                true,
		"{auth: {enabled: false}, tls: {client: {enabled: true, secret: s}, peer: {allowOpen: true}}}":      true,
		"{auth: {enabled: false}, networkPolicy: {enabled: true}, tls: {peer: {enabled: true, secret: s}}}": false,
		"{auth: {enabled: false}}": false,
	} {
		env := rendered(t, values)["StatefulSet store-kvd"].Spec.Template.Spec.Containers[0].Env
		require.Equal(t, want, slices.Contains(env, named{"KVD_ALLOW_UNAUTHENTICATED_JOIN"}), values)
	}
}

func TestEveryPodCanPullFromAPrivateRegistry(t *testing.T) {
	needsNode(t)
	text := run(t, "helm", "template", "store", os.Getenv("KVD_TEST_CHART"), "--set", "image.pullSecrets[0].name=registry,backup.enabled=true,"+
		"tenants.list[0].name=a,networkPolicy.enabled=true,auth.enabled=true,auth.secret=s,auth.users[0].name=a,auth.users[0].secret=s")
	require.Equal(t, 5, strings.Count(text, " containers:"))
	require.Equal(t, 5, strings.Count(text, " imagePullSecrets:"))
}

func TestChartRejectsInvalidValues(t *testing.T) {
	needsNode(t)
	const (
		open   = "auth.enabled=false,"
		client = open + "tls.peer.allowOpen=true,tls.client.enabled=true,"
		auth   = "auth.enabled=true,auth.secret=s,"
		user   = auth + "networkPolicy.enabled=true,auth.users[0].secret=s,auth.users[0]."
	)
	for value, want := range map[string]string{
		auth + "replicas=3":                      "any pod could bypass it through the peer port",
		user + "name=root":                       "auth.users cannot limit root",
		user + "name=7":                          "each entry of auth.users needs a name",
		user + "name=a,auth.users[1].name=a":     "auth.users lists a twice",
		user + "name=a,auth.users[0].read=/a/":   "read of a must be a list",
		user + "name=a,auth.users[0].read[0]=":   "read of a must be a list",
		user + "name=a,auth.users[0].read[0]=/*": "looks like a typing error",
		user + "name=a,auth.users[0].write[0]=a": "a has the unknown key write",

		client + "tls.client.secret=s,tls.client.serverOnly=true,tls.client.clientCertAuth=true": "needs client certificates",

		client + "replicas=3":                                "set tls.client.secret, or tls.client.issuer for cert-manager",
		open + "tls.client.enabled=true,tls.client.secret=s": "tls.client is enabled, but any pod could bypass it",

		open + "replicas=-1":                  "replicas must not be negative",
		open + "initialMembers=0":             "initialMembers must be at least 1",
		open + "tenants.domain=cluster.local": "use a separate domain for tenants",

		// helm template can see neither the running release nor its Secrets.
		"replicas=3":                   "cannot tell whether this release is new",
		"auth.enabled=true":            "cannot generate root's password",
		auth + "tls.peer.enabled=true": "cannot generate peer certificates",
	} {
		out, err := exec.CommandContext(t.Context(), "helm", "template", "store", os.Getenv("KVD_TEST_CHART"), "--set", value).CombinedOutput()
		require.Error(t, err, value)
		require.Contains(t, string(out), want)
	}
}
