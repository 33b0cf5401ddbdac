package kubeadm

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/tests/internal/docpage"
)

// podProcess prints the process ID of the static pod's member.
const podProcess = "pgrep -f '^etcd .*/etc/kubernetes/pki/etcd/'"

// operator follows the guides on the control plane node, and on the machines of the other members.
type operator struct {
	*machine
	others             []*member
	replace, converted *docpage.Page
	// written lists the ConfigMaps that must exist.
	written []string
}

func TestGuideConvertsBacksUpUpgradesRestoresAndGoesBack(t *testing.T) {
	if os.Getenv("KVD_NODE_FIRST") == "" {
		t.Skip("needs a node of its own: make test-kubeadm")
	}
	o := &operator{
		machine: &machine{t: t, name: "node", peerURL: "https://10.99.0.1:2380", dataDir: "/var/lib/etcd"},
		others:  []*member{newMember(t, 2), newMember(t, 3)},
		replace: readPage(t, "replace-etcd.md"), converted: readPage(t, "converted.md"),
	}
	o.exports, _, _ = strings.Cut(o.block(o.replace, "kvctl status"), "kvctl status")
	for _, step := range []struct {
		name string
		do   func()
	}{
		{"create", o.create}, {"undo", o.undo},
		{"convert", o.convert}, {"back-up", o.backUp}, {"upgrade", o.upgrade}, {"restore", o.restore}, {"go-back", o.goBack},
	} {
		started := time.Now()
		step.do()
		o.requireWritten(step.name)
		t.Logf("%s took %v", step.name, time.Since(started).Round(time.Second))
	}
	require.Empty(t, o.converted.Pending, "no step runs these blocks of docs/converted.md")
}

// requireWritten checks that the API server accepts a write, and has all acknowledged ones.
func (o *operator) requireWritten(step string) {
	o.await("kubectl --request-timeout 5s create configmap done-" + step + "-$RANDOM")
	names := o.await(`kubectl get configmaps -o jsonpath='{.items[*].metadata.name}'`)
	require.Subset(o.t, strings.Fields(names), o.written)
	o.written = strings.Fields(names)
}

func (o *operator) startOthers(program string) {
	for _, m := range o.others {
		m.start(program)
	}
}

// awaitPod waits until the static pod's process passes a test, and the cluster is healthy.
func (o *operator) awaitPod(test string) {
	o.await("pod=/proc/$(" + podProcess + "); " + test + "; kvctl endpoint health; kvctl status")
}

func (o *operator) create() {
	o.startOthers("etcd")
	o.run("kubeadm init --config kubeadm.yaml")
}

func (o *operator) convert() {
	members := o.run("kvctl member list")
	o.follow(o.replace, "kvd check --adopt-etcd $(")
	o.follow(o.replace, "> etcd.kvd.yaml")
	first, last := o.others[0], o.others[1]
	first.start("kvd")
	o.await("grep 'adopting etcd: waiting for other members' " + first.log())
	o.requireWritten("waiting")

	w := startWriter(o.t, "convert")
	last.start("kvd")
	o.follow(o.replace, "kill -KILL $etcd")
	o.awaitPod("grep adopt-etcd $pod/cmdline")
	o.requireWritten("converted")
	o.written = append(o.written, w.stop(o.t)...)
	require.Equal(o.t, members, o.run("kvctl member list"))

	o.configure(firstTag)
	o.follow(o.replace, "ln -s")
	o.follow(o.replace, "adopt finish")
	require.NoDirExists(o.t, "/var/lib/etcd/etcd-member")
}

// configure puts the guide's settings for etcd into kubeadm-config.
func (o *operator) configure(tag string) {
	var config, settings map[string]any
	require.NoError(o.t, yaml.Unmarshal([]byte(o.run("kubectl -n kube-system get configmap kubeadm-config -o jsonpath={.data.ClusterConfiguration}")), &config))
	require.NoError(o.t, yaml.Unmarshal([]byte(strings.NewReplacer("REGISTRY", "localhost/kvd", "TAG", tag).Replace(o.replace.YAML[0])), &settings))
	config["etcd"] = settings["etcd"]
	text, err := yaml.Marshal(config)
	require.NoError(o.t, err)
	require.NoError(o.t, os.WriteFile("/run/node/ClusterConfiguration", text, 0o600))
	o.run("kubectl -n kube-system create configmap kubeadm-config --from-file ClusterConfiguration --dry-run=client -o yaml | kubectl replace -f -")
}

func (o *operator) backUp() {
	o.run("mkdir -p /mnt/backups/store")
	o.follow(o.converted, "kubectl patch")
	o.awaitPod("test -d $pod/root/mnt/backups/store")
	o.follow(readPage(o.t, "backup.md"), "backup start file://")
}

func (o *operator) upgrade() {
	o.configure(nextTag)
	o.run("kubectl wait --for condition=Ready node/node --timeout 2m")
	w := startWriter(o.t, "upgrade")
	o.follow(o.converted, "kubeadm upgrade")
	o.run("grep " + nextTag + " /etc/kubernetes/manifests/etcd.yaml")
	o.awaitPod("grep adopt-etcd=true $pod/cmdline; test -d $pod/root/mnt/backups/store")
	o.written = append(o.written, w.stop(o.t)...)
	o.run("kvctl backup snapshot --command-timeout 1m; kvctl backup status")

	copies, err := filepath.Glob("/etc/kubernetes/tmp/kubeadm-backup-etcd-*/etcd")
	require.NoError(o.t, err)
	require.Len(o.t, copies, 1)
	_, err = os.Stat(copies[0])
	require.ErrorIs(o.t, err, os.ErrNotExist, "kubeadm's copy must be a link that leads nowhere")
}

// replaceData stops all members, and runs the commands that restore each one's data directory.
func (o *operator) replaceData(page *docpage.Page, text string) {
	o.follow(o.converted, "flock")
	o.follow(page, text)
	for _, m := range o.others {
		m.kill()
	}
	for _, m := range o.others {
		m.follow(page, text)
	}
}

func (o *operator) restore() {
	o.run("kvctl backup restore file:///mnt/backups/store -o store.db; kubectl create configmap after-backup")
	// The write that ended the previous step may be newer than the backup.
	o.written = slices.DeleteFunc(o.written, func(name string) bool { return strings.HasPrefix(name, "done-upgrade") })
	o.replaceData(o.converted, "snapshot restore")
	o.startOthers("kvd")
	o.follow(o.converted, "mv /etc/kubernetes/etcd.stopped.yaml")
	o.awaitPod("true")
	o.await(`test -z "$(kubectl get configmaps --field-selector metadata.name=after-backup -o name || echo failed)"`)
}

func (o *operator) goBack() {
	o.follow(o.replace, "ACTIVATE")
	o.follow(o.replace, "snapshot save kvd.db")
	o.replaceData(o.replace, "etcdutl snapshot restore")
	o.startOthers("etcd")
	o.follow(o.replace, "mv /etc/kubernetes/etcd.original.yaml")
	o.await(o.block(o.replace, "alarm disarm"))
	require.DirExists(o.t, "/var/lib/etcd/member")
}
