package firstday

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const (
	etcdImage = "registry.k8s.io/etcd:3.6.4-0"
	kvdImage  = "REGISTRY/etcd:TAG"
)

// controlPlane is a kubeadm node whose kubelet is the test.
type controlPlane struct {
	*cluster.Member
	*guide
	manifest string
	// images maps an image's name to the program that it runs as etcd.
	images map[string]string
}

// restart replaces the member's process with the one that its manifest describes.
func (n *controlPlane) restart() {
	var pod struct {
		Spec struct {
			Containers []struct {
				Command []string
				Image   string
			}
		}
	}
	content, err := os.ReadFile(n.manifest)
	require.NoError(n.t, err)
	require.NoError(n.t, yaml.Unmarshal(content, &pod))
	container := pod.Spec.Containers[0]
	require.Equal(n.t, "etcd", container.Command[0])
	require.NoError(n.t, n.Stop(testcluster.Context(n.t)))
	n.SetArgs()
	given := n.Args()
	n.SetArgs(slices.DeleteFunc(container.Command[1:], func(arg string) bool { return slices.Contains(given, arg) })...)
	n.SetBinary(n.images[container.Image])
	require.NoError(n.t, n.Start())
}

// TestReplaceEtcdGuideOnControlPlaneNodes runs the commands of docs/replace-etcd.md for kubeadm,
// and each of the ways back. tests/kubeadm runs the commands that need a kubelet.
func TestReplaceEtcdGuideOnControlPlaneNodes(t *testing.T) {
	etcd, etcdutl := testcluster.EtcdRelease(t, "3.6")
	t.Parallel()
	programs := install(t)
	require.NoError(t, os.Symlink("kvd", filepath.Join(programs, "etcd")))
	require.NoError(t, os.Symlink(etcdutl, filepath.Join(programs, "etcdutl")))
	sh := newShell(t, programs)
	pki := filepath.Join(sh.dir, "pki")
	require.NoError(t, os.Mkdir(pki, 0o700))
	c := testcluster.Start(t, testcluster.KubeadmOptions(t, etcd, 3, pki))

	var nodes []*controlPlane
	for _, m := range c.Members {
		dir := filepath.Join(m.Dir, "kubernetes")
		n := &controlPlane{Member: m, manifest: filepath.Join(dir, "manifests", "etcd.yaml"),
			images: map[string]string{etcdImage: etcd, kvdImage: filepath.Join(programs, "etcd")}}
		n.guide = openGuide(t, "replace-etcd.md", sh, []string{
			"/etc/kubernetes/pki/etcd", pki, "/etc/kubernetes", dir, "/var/lib/etcd", m.DataDir, "https://127.0.0.1:2379", m.ClientURL,
			"m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380", testcluster.InitialCluster(c.Members...),
			"--name m1", "--name " + m.Name, "https://10.0.0.1:2380", m.PeerURL,
		})
		require.NoError(t, os.MkdirAll(filepath.Dir(n.manifest), 0o700))
		require.NoError(t, os.WriteFile(n.manifest, fmt.Appendf(nil, "spec:\n  containers:\n  - command:\n    - etcd\n    - %s\n    image: %s\n",
			strings.Join(m.Args(), "\n    - "), etcdImage), 0o600))
		nodes = append(nodes, n)
	}
	first := nodes[0]
	first.needs("curl")
	exports, _, _ := strings.Cut(first.commands("kvctl status"), "kvctl status")
	sh.exports += exports
	objects := func() string { // with their revisions and leases
		return sh.retry(t, `kvctl get --prefix /registry/ -w json | grep -o '"kvs".*'`)
	}
	each := func(do func(*controlPlane)) {
		for _, n := range nodes {
			do(n)
		}
	}
	awaitReady := func(n *controlPlane) { require.NoError(t, n.WaitReady(testcluster.Context(t))) }
	startKvd := func(n *controlPlane) {
		n.run("> etcd.kvd.yaml")
		n.run("mv /etc/kubernetes/etcd.kvd.yaml")
		n.restart()
	}
	startEtcd := func(n *controlPlane) {
		n.run("mv /etc/kubernetes/etcd.original.yaml")
		n.restart()
	}
	startWaiting := func() {
		startKvd(first)
		require.NoError(t, first.WaitLog(testcluster.Context(t), "adopting etcd: waiting for other members"))
	}
	convert := func() {
		before, members := objects(), sh.run(t, "kvctl member list")
		each(func(n *controlPlane) { n.run("kvd check --adopt-etcd $(") })
		startWaiting()
		for _, n := range nodes[1:] {
			startKvd(n)
		}
		each(awaitReady)
		first.retry("kvctl status")
		require.Equal(t, before, objects())
		require.Equal(t, members, sh.run(t, "kvctl member list"))
	}
	sh.run(t, `kvctl put /registry/pods/web etcd; kvctl put /registry/events/web started --lease "$(kvctl lease grant 3600 | cut -d' ' -f2)"`)
	original := objects()

	// Before the fence, etcd just starts again.
	startWaiting()
	startEtcd(first)
	awaitReady(first)
	require.Equal(t, original, objects())

	convert()
	sh.run(t, "kvctl put /registry/pods/web undone")
	require.NoError(t, c.StopAll(testcluster.Context(t)))
	each(func(n *controlPlane) { n.run("adopt undo") })
	each(startEtcd)
	each(awaitReady)
	require.Equal(t, original, objects())

	convert()
	each(func(n *controlPlane) {
		n.retry("adopt finish")
		require.NoDirExists(t, filepath.Join(n.DataDir, "etcd-member"))
	})
	sh.run(t, "kvctl put /registry/pods/web kvd")
	written := objects()
	first.run("ACTIVATE")
	_, err := sh.try(t, "kvctl put /registry/pods/web lost")
	require.ErrorContains(t, err, "corrupt cluster")
	first.run("snapshot save kvd.db")
	require.NoError(t, c.StopAll(testcluster.Context(t)))
	each(func(n *controlPlane) { n.run("etcdutl snapshot restore") })
	each(startEtcd)
	each(awaitReady)
	first.run("alarm disarm")
	require.Equal(t, written, objects())
	sh.run(t, "kvctl put /registry/pods/web back")
}

// TestReplaceEtcdGuideRendersBitnamisNames checks that the guide's values yield the claims, paths,
// host names and user of a release of Bitnami's chart.
func TestReplaceEtcdGuideRendersBitnamisNames(t *testing.T) {
	t.Parallel()
	chart, err := filepath.Abs(filepath.Join("..", "..", "packaging", "helm", "kvd"))
	require.NoError(t, err)
	g := openGuide(t, "replace-etcd.md", newShell(t, t.TempDir()), []string{
		"helm install", "helm template --namespace apps", "CHART -f ", chart + " -f " + chart + "/",
	})
	g.needs("helm")
	rendered := g.run("helm install")
	for _, want := range []string{
		"kind: StatefulSet\nmetadata:\n  name: old-etcd\n", "serviceName: old-etcd-headless\n", "- metadata:\n        name: data\n",
		"kind: Service\nmetadata:\n  name: old-etcd\n", "kind: Service\nmetadata:\n  name: old-etcd-headless\n",
		"{name: data, mountPath: /var/lib/kvd}", "--data-dir=/var/lib/kvd/data\n", "--adopt-etcd=true", "runAsUser: 1001\n", "fsGroup: 1001\n",
		"--initial-advertise-peer-urls=http://$(POD_NAME).old-etcd-headless.apps.svc.cluster.local:2380\n",
	} {
		require.Contains(t, rendered, want)
	}
	require.NotContains(t, rendered, "store-kvd")
}
