package cli

import (
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/roundrobin"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// serverAdvice collects the explanations ("advice") that members attach to errors as gRPC status
// details. etcd's client keeps only the text of an error, and etcdctl's commands exit right after
// printing that text. So kvctl captures the details in the gRPC picker, which sees the result of
// every call.
var serverAdvice = &advice{words: map[string]string{}}

func init() { balancer.Register(listeningBuilder{balancer.Get(roundrobin.Name)}) }

// PrintAdvice prints the explanation that a member attached to a command's error, unless there is
// none or it was already printed.
func PrintAdvice(to io.Writer, err error) { serverAdvice.explain(to, err) }

type advice struct {
	disarming atomic.Bool

	mu sync.Mutex
	// words maps the text of an error to the explanation that the member attached to it.
	words map[string]string
	// prompt, if not nil, is the writer to which each error explanation is printed as soon as it
	// arrives. If it is nil, the method explain prints the explanation when the command ends.
	prompt io.Writer
}

// printImmediately prints each error explanation from a member as soon as it arrives. It is for
// etcdctl's commands, which exit the process on failure, so that nothing can be printed afterwards.
func (a *advice) printImmediately(to io.Writer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.prompt = to
}

// record stores the explanation that a member attached to a call's error, if there is one.
func (a *advice) record(err error) {
	s := status.Convert(err)
	for _, detail := range s.Details() {
		if m, ok := detail.(*errdetails.LocalizedMessage); ok {
			a.add(s.Message(), m.Message)
		}
	}
}

func (a *advice) add(errorText, words string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.prompt != nil && a.words[errorText] != words {
		output.Note(a.prompt, words)
	}
	a.words[errorText] = words
}

// etcdWrites lists the requests of etcdctl's commands that the cluster can finish after a timeout.
var etcdWrites = []string{
	pb.KV_Put_FullMethodName, pb.KV_DeleteRange_FullMethodName, pb.KV_Txn_FullMethodName, pb.KV_Compact_FullMethodName,
	pb.Lease_LeaseGrant_FullMethodName, pb.Lease_LeaseRevoke_FullMethodName,
	pb.Cluster_MemberAdd_FullMethodName, pb.Cluster_MemberUpdate_FullMethodName, pb.Cluster_MemberPromote_FullMethodName,
	pb.Maintenance_MoveLeader_FullMethodName,
	pb.Auth_AuthEnable_FullMethodName, pb.Auth_AuthDisable_FullMethodName,
	pb.Auth_UserAdd_FullMethodName, pb.Auth_UserDelete_FullMethodName, pb.Auth_UserChangePassword_FullMethodName,
	pb.Auth_UserGrantRole_FullMethodName, pb.Auth_UserRevokeRole_FullMethodName,
	pb.Auth_RoleAdd_FullMethodName, pb.Auth_RoleDelete_FullMethodName,
	pb.Auth_RoleGrantPermission_FullMethodName, pb.Auth_RoleRevokePermission_FullMethodName,
}

// disarmsAlarms marks the method Alarm as a write. Other commands only list alarms with it.
func (a *advice) disarmsAlarms() { a.disarming.Store(true) }

func (a *advice) recordTimeout(method string, err error) {
	if IsTimeout(err) && (slices.Contains(etcdWrites, method) || method == pb.Maintenance_Alarm_FullMethodName && a.disarming.Load()) {
		a.add(status.Convert(err).Message(), "the request that timed out may have been applied, or may still be applied")
	}
}

// explain prints the explanation that a member attached to the error with which the command failed,
// if there is one.
func (a *advice) explain(to io.Writer, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil || a.prompt != nil {
		return
	}
	for text, words := range a.words {
		if strings.Contains(err.Error(), text) {
			output.Note(to, words)
		}
	}
}

// listeningBuilder wraps gRPC's round_robin, which etcd's client uses, to observe call results.
type listeningBuilder struct{ balancer.Builder }

// Build implements balancer.Builder.
func (b listeningBuilder) Build(cc balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	return b.Builder.Build(listeningConn{cc}, opts)
}

type listeningConn struct{ balancer.ClientConn }

// UpdateState implements balancer.ClientConn.
func (c listeningConn) UpdateState(s balancer.State) {
	s.Picker = listeningPicker{s.Picker}
	c.ClientConn.UpdateState(s)
}

type listeningPicker struct{ balancer.Picker }

// Pick implements balancer.Picker.
func (p listeningPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	picked, err := p.Picker.Pick(info)
	done := picked.Done
	picked.Done = func(end balancer.DoneInfo) {
		serverAdvice.recordTimeout(info.FullMethodName, end.Err)
		serverAdvice.record(detailedError(end))
		if done != nil {
			done(end)
		}
	}
	return picked, err
}

// statusTrailer is the trailer in which gRPC sends an error that has details.
const statusTrailer = "grpc-status-details-bin"

// detailedError returns a call's error if that error has gRPC status details, and otherwise nil. It
// reads the error from the trailer instead of from end.Err. end.Err is nil if the member rejected
// the call before the client had written the request.
func detailedError(end balancer.DoneInfo) error {
	var s statuspb.Status
	if sent := end.Trailer.Get(statusTrailer); len(sent) == 0 || proto.Unmarshal([]byte(sent[0]), &s) != nil {
		return nil
	}
	return status.ErrorProto(&s)
}
