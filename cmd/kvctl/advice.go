package main

import (
	"fmt"
	"io"
	"strings"
	"sync"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/roundrobin"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// serverAdvice collects the advice that members attach to errors. etcd's client keeps only an
// error's text, and etcdctl's commands exit with it. So the advice is captured in the gRPC picker,
// which sees how every call ends.
var serverAdvice = &advice{words: map[string]string{}}

func init() { balancer.Register(listeningBuilder{balancer.Get(roundrobin.Name)}) }

type advice struct {
	mu sync.Mutex
	// words maps an error's text to its advice.
	words map[string]string
	// prompt receives advice immediately. If nil, explain prints it at the end.
	prompt io.Writer
}

// printImmediately makes advice print as it arrives. It is for commands that exit the process
// themselves.
func (a *advice) printImmediately(to io.Writer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.prompt = to
}

// record records the advice that is attached to a call's error.
func (a *advice) record(err error) {
	s := status.Convert(err)
	for _, detail := range s.Details() {
		m, ok := detail.(*errdetails.LocalizedMessage)
		if !ok {
			continue
		}
		a.mu.Lock()
		known := a.words[s.Message()] == m.Message
		a.words[s.Message()] = m.Message
		if a.prompt != nil && !known {
			show(a.prompt, m.Message)
		}
		a.mu.Unlock()
	}
}

// explain prints the advice for a command's final error.
func (a *advice) explain(to io.Writer, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil || a.prompt != nil {
		return
	}
	for text, words := range a.words {
		if strings.Contains(err.Error(), text) {
			show(to, words)
		}
	}
}

func show(to io.Writer, words string) { _, _ = fmt.Fprintln(to, "Note:", words) }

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
		serverAdvice.record(detailedError(end))
		if done != nil {
			done(end)
		}
	}
	return picked, err
}

// statusTrailer is the trailer in which gRPC sends an error that has details.
const statusTrailer = "grpc-status-details-bin"

// detailedError returns a call's error if it has details, and otherwise nil. It reads the trailer,
// because end.Err is nil if the member rejected the call before the request was written.
func detailedError(end balancer.DoneInfo) error {
	var s statuspb.Status
	if sent := end.Trailer.Get(statusTrailer); len(sent) == 0 || proto.Unmarshal([]byte(sent[0]), &s) != nil {
		return nil
	}
	return status.ErrorProto(&s)
}
