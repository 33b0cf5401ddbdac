package kubeadm

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
)

// undo follows docs/standby.md while stock etcd serves the API server. It undoes a finished and two
// unfinished deletions of a namespace, and restores the state before the first.
func (o *operator) undo() {
	guide := readPage(o.t, "standby.md")
	start := o.block(guide, "kvd --standby-of https://127.0.0.1:2379")
	defer o.background("standby", strings.Replace(start, "kvd --standby-of", "exec kvd --standby-of", 1))()
	standby := &machine{t: o.t, exports: o.exports + "export ETCDCTL_ENDPOINTS=https://127.0.0.1:12379\n"}
	standby.await("kvctl standby status")
	standby.run("mkdir /mnt/standby; kvctl backup start file:///mnt/standby")

	manifest, err := filepath.Abs("tests/kubeadm/shop.yaml")
	require.NoError(o.t, err)
	o.run("kubectl apply -f " + manifest)
	o.awaitShop()
	o.await("kubectl -n shop get persistentvolumeclaim data | grep Bound")
	const objects = `kubectl -n shop get namespace/shop configmap/settings deployment/web -o jsonpath='{.items[*].metadata.uid} {..deletionTimestamp}'`
	before, at := o.run(objects), time.Now().Add(time.Second).Truncate(time.Second)
	o.await(fmt.Sprintf("test $(date +%%s) -gt %d", at.Unix()))
	o.run("kubectl delete namespace shop --timeout 2m")
	undo := strings.TrimSpace(o.block(guide, "undo --namespace shop --from https")) + " --yes"
	out := o.run(undo)
	o.t.Log(out)
	require.Contains(o.t, out, "the volume of claim shop/data is gone for good")
	o.awaitShop()
	require.Equal(o.t, before, o.run(objects))

	// Kubernetes deletes all pods first. Meanwhile, the namespace rejects their replacements.
	pod := strings.TrimSpace(o.run("kubectl -n shop get pods -l app=web -o jsonpath='{.items[0].metadata.name}'"))
	o.run(`kubectl -n shop patch pod ` + pod + ` -p '{"metadata": {"finalizers": ["example.com/wait"]}}'
		kubectl delete namespace shop --wait=false`)
	o.await(`test "$(kubectl -n shop get pods -o name)" = pod/` + pod)
	out = o.run(undo)
	o.t.Log(out)
	require.Contains(o.t, out, "so that Kubernetes starts new Pods")
	o.run(`kubectl -n shop patch pod ` + pod + ` --type merge -p '{"metadata": {"finalizers": null}}'`)
	o.awaitShop()

	// A finalizer keeps the namespace terminating after most objects are gone.
	o.run(`kubectl -n shop patch configmap settings -p '{"metadata": {"finalizers": ["example.com/wait"]}}'
		kubectl delete namespace shop --wait=false
		kubectl -n shop wait --for delete deployment/web --timeout 2m`)
	out = o.run(undo)
	o.t.Log(out)
	require.Contains(o.t, out, "the undo cancels the deletion")
	o.awaitShop()

	standby.await("kvctl backup restore file:///mnt/standby -o before.db --at " + at.Format(time.RFC3339))
	o.run("etcdutl snapshot restore before.db --data-dir restored")
	// The ports are below the ephemeral range, so no outgoing connection can take them.
	defer o.background("restored", "exec etcd --data-dir /run/node/restored --listen-peer-urls http://127.0.0.1:13380 "+
		"--listen-client-urls http://127.0.0.1:13379 --advertise-client-urls http://127.0.0.1:13379")()
	(&machine{t: o.t}).await(`get() { kvctl --endpoints 127.0.0.1:13379 get "$@" >value; }
		get /registry/namespaces/shop; grep -a Active value
		get /registry/pods/shop/ --prefix --keys-only; test $(grep -c web value) = 2`)

	require.Equal(o.t, before, o.run(objects), "Kubernetes must not continue the canceled deletion")
	o.run("kubectl -n shop delete deployments,daemonsets,jobs --all") // the later steps need the CPU time
}

// awaitShop waits until the pods of the Deployment, the DaemonSet and the Job run. A failure lists
// the namespace's objects.
func (o *operator) awaitShop() {
	o.await(`phases=$(kubectl -n shop get pods -o jsonpath='{..deletionTimestamp}{.items[*].status.phase}')
		test "$phases" = "Running Running Running Running" || { kubectl -n shop get all; false; }`)
}

// background starts a server, whose commands must end with exec, and returns a function that kills
// it.
func (o *operator) background(name, commands string) (kill func()) {
	log, err := os.Create(filepath.Join(logDir, name+".log"))
	require.NoError(o.t, err)
	defer log.Close()
	process, err := cluster.StartProcess(cluster.ProcessOptions{Path: "/bin/bash", Args: []string{"-euc", commands}, Log: log})
	require.NoError(o.t, err)
	return func() {
		_ = process.Signal(syscall.SIGKILL) // it may have exited already
		<-process.Exited()
	}
}
