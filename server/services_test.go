package server

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Every internal service is served on the peer port, and all members respond to a member that waits
// for them to catch up.
func TestPeerServicesAreRegistered(t *testing.T) {
	c := newCluster(t, 3)
	c.start(t, 0, 1, 2)
	defer c.stop(0, 1, 2)
	for _, m := range c.members {
		require.Eventually(t, func() bool { return m.cluster.Placement.AllCaughtUp(t.Context()) == nil }, time.Minute, 10*time.Millisecond)
	}
	m := c.members[0]
	served := m.host.Mesh.Registrar().(*grpc.Server).GetServiceInfo()
	services := 0
	protoregistry.GlobalFiles.RangeFilesByPackage(kvdpb.File_kvdpb_placement_proto.Package(), func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			name := string(file.Services().Get(i).FullName())
			if !strings.HasSuffix(name, "Admin") && name != "kvdpb.History" && name != "kvdpb.Undo" {
				_, overGRPC := served[name]
				require.True(t, overGRPC || m.cluster.Calls.Serves(name), name)
				services++
			}
		}
		return true
	})
	require.Greater(t, services, 5)
}
