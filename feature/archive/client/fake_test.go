package client

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const firstPort = 23800

// fakeCluster is the state of the host cluster or of a tenant.
type fakeCluster struct {
	authEnabled         bool
	record              *kvdpb.Tenant
	settings            map[string]string
	limits              map[string]*kvdpb.Limit
	revision, compacted int64
	// values holds the values of all key versions in the snapshot that the tenant was restored
	// from.
	values  []string
	sum     uint32
	authRev uint64
	leases  []*pb.LeaseStatus
	// modified is the mod revision of the fake cluster's only key.
	modified int64
	restores int
	flushed  bool
}

func newCluster(name string) *fakeCluster {
	return &fakeCluster{
		record: &kvdpb.Tenant{Name: name, Limits: tenantspec.DefaultLimits()}, revision: 1,
		settings: map[string]string{}, limits: map[string]*kvdpb.Limit{},
	}
}

// world is a fake host cluster with tenants. From RPC number failAt on, every RPC fails. If
// loseResponse is set, the first failing RPC still takes effect.
type world struct {
	dir string
	sync.Mutex
	clusters      map[string]*fakeCluster
	retired       []uint32
	calls, failAt int
	loseResponse  bool
	// down names a tenant that is unreachable.
	down string
	said []string
}

func newWorld(t *testing.T) *world {
	host := newCluster("")
	host.revision = tenantclient.RestoreBump
	return &world{dir: t.TempDir(), clusters: map[string]*fakeCluster{"": host}}
}

func (w *world) say(format string, args ...any) {
	w.Lock()
	defer w.Unlock()
	w.said = append(w.said, fmt.Sprintf(format, args...))
}

func (w *world) fleet() tenantclient.Fleet {
	return tenantclient.Fleet{Host: fakeConn{w, ""}, Timeout: time.Minute, Enter: func(
		_ context.Context, name string, work func(tenantclient.Conn) error) error {
		return work(fakeConn{w, name})
	}}
}

// interrupt runs a procedure repeatedly, each time on a new fake cluster, and makes it fail at its
// first RPC, then at its second, and so on. After each run, it passes the cluster to the callback
// then.
func interrupt(t *testing.T, setUp func() *world, procedure func(*world) error, then func(*world)) {
	for _, lose := range []bool{false, true} {
		for n := 1; ; n++ {
			w := setUp()
			w.failAt, w.loseResponse = n, lose
			err := procedure(w)
			reached := w.calls >= n
			require.Equal(t, reached, err != nil, "call %d: %v", n, err)
			w.failAt = 0
			then(w)
			if !reached {
				require.Greater(t, n, 3)
				break
			}
		}
	}
}

type fakeConn struct {
	*world
	name string
}

var errInterrupted = status.Error(codes.Unavailable, "interrupted")

func (c fakeConn) Invoke(_ context.Context, _ string, req, reply any, _ ...grpc.CallOption) error {
	c.Lock()
	defer c.Unlock()
	c.calls++
	failed := c.failAt > 0 && c.calls >= c.failAt
	if failed && (c.calls > c.failAt || !c.loseResponse) || c.name != "" && c.name == c.down {
		return errInterrupted
	}
	resp, err := c.serve(c.clusters[c.name], req)
	if failed {
		return errInterrupted
	}
	if resp != nil {
		proto.Merge(reply.(proto.Message), resp)
	}
	return err
}

func (c fakeConn) serve(own *fakeCluster, req any) (proto.Message, error) {
	switch req := req.(type) {
	case *kvdpb.SettingsRequest:
		resp := &kvdpb.SettingsResponse{}
		for name, value := range own.settings {
			resp.Settings = append(resp.Settings, &kvdpb.Setting{Name: name, Value: value, Set: true})
		}
		return resp, nil
	case *kvdpb.ChangeSettingRequest:
		own.settings[req.Name] = req.Value
		if req.Reset_ {
			delete(own.settings, req.Name)
		}
	case *kvdpb.LimitsRequest:
		resp := &kvdpb.LimitsResponse{}
		for _, l := range own.limits {
			resp.Limits = append(resp.Limits, &kvdpb.LimitState{Limit: l})
		}
		return resp, nil
	case *kvdpb.LimitSetRequest:
		own.limits[req.Name] = &kvdpb.Limit{Name: req.Name, Writes: req.GetWrites()}
	case *kvdpb.StatusRequest:
		r := &kvdpb.ArchiverReport{Target: own.settings[targetSetting], Writing: true, Revision: own.revision, BaseRevision: 1}
		r.Line, r.StoredMs = archive.Timeline{Cluster: 9}.String(), 1
		members := []*kvdpb.MemberStatus{{Name: "m1", Report: &kvdpb.MemberReport{Archiver: r}}}
		return &kvdpb.StatusResponse{Members: members}, nil
	case *kvdpb.BackupChangeRequest:
		return nil, c.changeBackup(own, req)
	case *kvdpb.BackupFlushRequest:
		own.flushed = c.clusters[""].settings[targetSetting] != ""
	case *pb.TxnRequest:
	case *pb.HashKVRequest:
		return &pb.HashKVResponse{Hash: own.sum}, nil
	case *pb.AuthStatusRequest:
		return &pb.AuthStatusResponse{AuthRevision: own.authRev, Enabled: own.authEnabled}, nil
	case *pb.LeaseLeasesRequest:
		return &pb.LeaseLeasesResponse{Leases: own.leases}, nil
	case *pb.RangeRequest:
		if req.MinModRevision > 0 && req.MinModRevision <= own.modified && own.modified <= req.MaxModRevision {
			return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: []byte("k")}}}, nil
		}
		if req.Revision != 0 && req.Revision < own.compacted {
			return nil, rpctypes.ErrGRPCCompacted
		}
		return &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: own.revision}}, nil
	default:
		return c.serveTenants(req)
	}
	return nil, nil
}

func (c fakeConn) changeBackup(own *fakeCluster, req *kvdpb.BackupChangeRequest) error {
	own.settings[targetSetting] = req.Target
	if req.EncryptTo != nil {
		own.settings[keysSetting] = *req.EncryptTo
	}
	if req.KeepDays != nil {
		own.settings[keepSetting] = strconv.Itoa(int(*req.KeepDays))
	}
	if req.GetTenants() {
		own.settings[tenantsSetting] = "on"
	}
	return nil
}

func (c fakeConn) serveTenants(req any) (proto.Message, error) {
	switch req := req.(type) {
	case *kvdpb.TenantListRequest:
		resp := &kvdpb.TenantListResponse{}
		for name, t := range c.clusters {
			s := &kvdpb.TenantStatus{Tenant: t.record}
			if t.record.Port != 0 {
				s.PortNumber = firstPort + t.record.Port - 1
			}
			if name != "" {
				resp.Tenants = append(resp.Tenants, s)
			}
		}
		return resp, nil
	case *kvdpb.TenantChangeRequest:
		return nil, c.setRecord(c.clusters[req.Name].record, req.Settings)
	case *kvdpb.TenantRetirePortsRequest:
		c.retired = req.Positions
		return nil, nil
	case *kvdpb.TenantRestoreRequest:
		return nil, c.restore(req)
	}
	return nil, fmt.Errorf("unexpected %T", req)
}

func (w *world) setRecord(t *kvdpb.Tenant, s *kvdpb.TenantSettings) error {
	for name, other := range w.clusters {
		if s.PortPosition != 0 && other.record.Port == s.PortPosition && name != t.Name {
			return errors.New("the port is taken")
		}
	}
	if s.Port != nil {
		t.Port = s.PortPosition
	}
	if s.ClientCa != nil {
		t.ClientCa = s.ClientCa
	}
	if s.Bytes != nil {
		t.Limits.Bytes = *s.Bytes
	}
	return nil
}

func (w *world) restore(req *kvdpb.TenantRestoreRequest) error {
	t, old := newCluster(req.Name), w.clusters[req.Name]
	if req.Replace != (old != nil) {
		return errors.New("the tenant exists, or does not")
	}
	if old != nil {
		t.record, t.restores = proto.CloneOf(old.record), old.restores
	}
	path := filepath.Join(w.dir, "upload")
	if err := errors.Join(w.setRecord(t.record, req.Settings), os.WriteFile(path, req.Data, 0o600)); err != nil {
		return err
	}
	r, err := etcdfile.Open(path)
	if err != nil {
		return err
	}
	defer r.Close()
	ctx := context.Background()
	err = errors.Join(r.VerifySum(ctx), r.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		t.values, t.revision = append(t.values, string(kv.Value)), rev.Main+int64(req.BumpRevision)
		t.modified = rev.Main
		t.sum = mvcc.StateSum(&mvcc.Version{Key: keyspace.AppendUser(nil, kv.Key), Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version})
		return nil
	}))
	t.compacted, t.restores, t.record.Restored, w.clusters[req.Name] = t.revision, t.restores+1, true, t
	t.record.RestoreBump = req.BumpRevision
	if w.down == req.Name {
		w.down = ""
	}
	return err
}

func (c fakeConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return &upload{conn: c, req: &kvdpb.TenantRestoreRequest{}}, nil
}

// upload collects a Restore stream into one request.
type upload struct {
	grpc.ClientStream
	conn fakeConn
	req  *kvdpb.TenantRestoreRequest
}

func (u *upload) SendMsg(m any) error {
	data := append(u.req.Data, m.(*kvdpb.TenantRestoreRequest).Data...)
	proto.Merge(u.req, m.(proto.Message))
	u.req.Data = data
	return nil
}

func (u *upload) CloseSend() error { return nil }

func (u *upload) RecvMsg(reply any) error {
	return u.conn.Invoke(context.Background(), "", u.req, reply)
}

// at converts a number of seconds to a time in the test backups.
func at(second int) time.Time { return time.Date(2026, 12, 1, 0, 0, second, 0, time.UTC) }

// files is an in-memory backup store, with helpers that add backup files to it.
type files struct {
	storetest.Memory
	t *testing.T
	// If unavailable is not empty, reading a file whose name contains it fails.
	unavailable string
	lostState   func(error) error
	// number is the timeline that add writes, and chosen the one that open selects.
	number int
	chosen string
	// unforced makes branch keep the incarnation IDs.
	unforced bool
}

func (f *files) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if f.unavailable != "" && strings.Contains(name, f.unavailable) {
		return nil, errors.New("input/output error")
	}
	return f.Memory.Get(ctx, name)
}

var line = archive.Timeline{Cluster: 7}

func (f *files) put(name string, content []byte) {
	require.NoError(f.t, f.Put(f.t.Context(), name, bytes.NewReader(content), int64(len(content))))
}

// add stores a timeline that is restorable between the seconds from and to. At its start, the key
// "k" is set to each of the values in turn. dir is the tenant's directory, or empty for the host
// cluster.
func (f *files) add(dir string, from, to int, values []string, configs ...*kvdpb.ArchiveConfig) {
	t, prefix := f.t, dir+archive.Timeline{Cluster: line.Cluster, Number: f.number}.Prefix()
	base, err := etcdfile.Create(filepath.Join(t.TempDir(), "base"))
	require.NoError(t, err)
	defer base.Close()
	var content bytes.Buffer
	require.NoError(t, errors.Join(base.Finish(&etcdfile.Contents{}), base.WriteTo(t.Context(), &content)))
	sum := sha256.Sum256(content.Bytes())
	f.put(prefix+archive.Base{Revision: 1, Time: at(from)}.Name(), append(content.Bytes(), sum[:]...))

	w, err := archive.NewWriter(&kvdpb.ArchiveHead{ClusterId: line.Cluster, From: 2}, nil)
	require.NoError(t, err)
	last := int64(len(values)) + 1
	for i, value := range values {
		change := &kvdpb.ArchiveChange{Revision: int64(i) + 2, Key: []byte("k"), Value: []byte(value), CreateRevision: 2, Version: int64(i) + 1}
		require.NoError(t, w.Change(change))
	}
	require.NoError(t, w.PointInTime(&kvdpb.ArchiveMoment{Revision: last, AtMs: at(from + 1).UnixMilli()}))
	for _, config := range configs {
		require.NoError(t, w.Config(config))
	}
	log, err := w.Finish(last)
	require.NoError(t, err)
	f.put(prefix+archive.Log{From: 2, To: last, Time: at(to)}.Name(), log)
}

func (f *files) open(uint64) (*Backup, error) {
	return Selection{Timeline: f.chosen, LostState: f.lostState}.open(f.t.Context(), f, backuptarget.Target{Directory: "/backup"})
}
