package kubernetes

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apiserver/pkg/storage/storagebackend"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// controlPlane is the datastore of a kubeadm cluster. The test does the work of kubeadm and the
// kubelet.
type controlPlane struct {
	*cluster.Cluster
	t             *testing.T
	etcd, etcdutl string
	certs         *cluster.Certs
	// cert and key are the files of the API servers' client certificate.
	cert, key string
	// flags holds the flags that differ between members.
	flags map[*cluster.Member][]string
}

// initControlPlane starts a single member of etcd 3.6, as `kubeadm init` does.
func initControlPlane(t *testing.T) *controlPlane {
	p := &controlPlane{t: t, flags: map[*cluster.Member][]string{}}
	p.etcd, p.etcdutl = testcluster.EtcdRelease(t, "3.6")
	pki := t.TempDir()
	options := testcluster.KubeadmOptions(t, p.etcd, 1, pki)
	p.Cluster, p.certs = testcluster.New(t, options), options.ClientTLS
	var err error
	p.cert, p.key, err = p.certs.Client(pki, "kube-apiserver-etcd-client")
	require.NoError(t, err)
	p.configure(p.Members[0], "new")
	p.run(p.Members[0], p.etcd)
	p.awaitHealthy()
	return p
}

// configure gives the newest member its own certificates and metrics port. Its --initial-cluster
// never lists the members that join later.
func (p *controlPlane) configure(m *cluster.Member, state string) {
	flags := []string{
		"--initial-cluster=" + testcluster.InitialCluster(p.Members...), "--initial-cluster-state=" + state,
		"--listen-metrics-urls=http://" + testutil.LoopbackAddress(p.t),
	}
	pki := p.t.TempDir()
	for name, prefix := range map[string]string{"server": "--", "peer": "--peer-"} {
		cert, key, err := p.certs.Issue(pki, name, cluster.Subject{CommonName: m.Name, Hosts: []string{m.Name, "localhost"}})
		require.NoError(p.t, err)
		flags = append(flags, prefix+"cert-file="+cert, prefix+"key-file="+key)
	}
	p.flags[m] = flags
}

func (p *controlPlane) run(m *cluster.Member, program string, flags ...string) {
	m.SetBinary(program)
	m.SetArgs(append(flags, p.flags[m]...)...)
	require.NoError(p.t, m.Start())
}

func (p *controlPlane) awaitHealthy() {
	for _, m := range p.Members {
		require.NoError(p.t, m.WaitHealthy(testcluster.Context(p.t)))
	}
}

// join adds a learner that runs the given program and promotes it, as `kubeadm join` does.
func (p *controlPlane) join(program string) *cluster.Member {
	cli := testcluster.Client(p.t, p.Cluster, p.Members[0])
	m, err := p.Add()
	require.NoError(p.t, err)
	p.configure(m, "existing")
	// A request that fails may still take effect, so each attempt starts from the member list.
	advance := func(done func(*pb.Member) bool, request func(context.Context, *pb.Member) error) {
		testcluster.Eventually(p.t, func(ctx context.Context) error {
			list, err := cli.MemberList(ctx)
			if err != nil {
				return err
			}
			var listed *pb.Member
			for _, other := range list.Members {
				if other.PeerURLs[0] == m.PeerURL {
					listed = other
				}
			}
			if done(listed) {
				return nil
			}
			return request(ctx, listed)
		})
	}
	advance(func(listed *pb.Member) bool { return listed != nil }, func(ctx context.Context, _ *pb.Member) error {
		_, err := cli.MemberAddAsLearner(ctx, []string{m.PeerURL})
		return err
	})
	p.run(m, program)
	require.NoError(p.t, m.WaitReady(testcluster.Context(p.t)))
	advance(func(listed *pb.Member) bool { return !listed.IsLearner }, func(ctx context.Context, listed *pb.Member) error {
		_, err := cli.MemberPromote(ctx, listed.ID)
		return err
	})
	p.awaitHealthy()
	return m
}

// transport connects an API server to one member only, as kubeadm configures it.
func (p *controlPlane) transport(m *cluster.Member) storagebackend.TransportConfig {
	return storagebackend.TransportConfig{ServerList: []string{m.ClientURL}, TrustedCAFile: p.certs.CA, CertFile: p.cert, KeyFile: p.key}
}

// adopt starts kvd on members whose etcd has stopped.
func (p *controlPlane) adopt(members ...*cluster.Member) {
	for _, m := range members {
		p.run(m, testcluster.Kvd.Path(p.t), "--adopt-etcd")
	}
}

func (p *controlPlane) kvctl(args ...string) {
	args = append(args, "--cacert", p.certs.CA, "--cert", p.certs.ClientCert, "--key", p.certs.ClientKey)
	_, err := p.Members[0].Kvctl(testcluster.Context(p.t), testcluster.Kvctl.Path(p.t), args...)
	require.NoError(p.t, err)
}

// fence blocks writes with the alarm that docs/replace-etcd.md gives.
func (p *controlPlane) fence() {
	_, err := pb.NewMaintenanceClient(testcluster.Client(p.t, p.Cluster).ActiveConnection()).Alarm(testcluster.Context(p.t),
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 7743487000261321573, Alarm: pb.AlarmType_CORRUPT})
	require.NoError(p.t, err)
}

// restoreIntoEtcd saves a snapshot of kvd, and starts etcd from it on every member.
func (p *controlPlane) restoreIntoEtcd() {
	ctx, snapshot := testcluster.Context(p.t), filepath.Join(p.t.TempDir(), "kvd.db")
	p.kvctl("snapshot", "save", snapshot)
	require.NoError(p.t, p.StopAll(ctx))
	for _, m := range p.Members {
		require.NoError(p.t, os.Rename(m.DataDir, m.DataDir+".kvd"))
		out, err := exec.CommandContext(ctx, p.etcdutl, "snapshot", "restore", snapshot, "--data-dir", m.DataDir,
			"--initial-cluster-token", "back-from-kvd", "--name", m.Name, "--initial-advertise-peer-urls", m.PeerURL,
			"--initial-cluster", testcluster.InitialCluster(p.Members...)).CombinedOutput()
		require.NoError(p.t, err, "%s", out)
	}
	for _, m := range p.Members {
		p.run(m, p.etcd)
		// The initial corruption check waits 7 seconds for each member that is in its own check.
		require.NoError(p.t, m.WaitLog(ctx, "serving peer traffic"))
	}
	for _, m := range p.Members {
		require.NoError(p.t, m.WaitReady(ctx))
	}
}

// identity returns the cluster ID, followed by the ID of each member.
func (p *controlPlane) identity() (ids []uint64) {
	cli := testcluster.Client(p.t, p.Cluster)
	for i, m := range p.Members {
		status, err := cli.Status(testcluster.Context(p.t), m.ClientURL)
		require.NoError(p.t, err)
		if i == 0 {
			ids = append(ids, status.Header.ClusterId)
		}
		ids = append(ids, status.Header.MemberId)
	}
	return ids
}

// contents describes the revision, and every key with its revisions and its lease.
func (p *controlPlane) contents() []string {
	ctx, cli := testcluster.Context(p.t), testcluster.Client(p.t, p.Cluster)
	all, err := cli.Get(ctx, "", clientv3.WithPrefix())
	require.NoError(p.t, err)
	lines := []string{fmt.Sprint("revision ", all.Header.Revision)}
	granted := map[int64]int64{0: 0}
	for _, kv := range all.Kvs {
		if _, known := granted[kv.Lease]; !known {
			lease, err := cli.TimeToLive(ctx, clientv3.LeaseID(kv.Lease))
			require.NoError(p.t, err)
			granted[kv.Lease] = lease.GrantedTTL
		}
		lines = append(lines, fmt.Sprintf("%s=%q created %d, modified %d, version %d, lease %x of %d s",
			kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease, granted[kv.Lease]))
	}
	require.Greater(p.t, len(granted), 1, "no key has a lease")
	return lines
}
