package txn

import (
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// doProbe reports whether the shard would admit a group, and registers it with leases.
func (x *Table) doProbe(req *Request, probe *kvdpb.PartProbe) {
	if err := x.checkAvailable(req); err != nil {
		req.Done(nil, err)
		return
	}
	x.mu.Lock()
	reply := &kvdpb.PartReply{Busy: x.busyLocked()}
	x.mu.Unlock()
	x.registerLeases(req, probe.GetLeases(), reply)
}

func (x *Table) registerLeases(req *Request, leases []int64, reply *kvdpb.PartReply) {
	for i, id := range leases {
		if !x.env.Attachments.Ready(id, x.env.Served().Intersect(userKeys), func(err error) {
			if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
				reply.MissingLeases = append(reply.MissingLeases, id)
			} else if err != nil {
				req.Done(nil, x.env.ReadError(err))
				return
			}
			x.registerLeases(req, leases[i+1:], reply)
		}) {
			return
		}
	}
	x.reply(req, reply)
}
