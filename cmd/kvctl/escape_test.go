package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

// oddText clears the screen and starts a line of its own if it is printed as it is.
const oddText = "odd\x1b[2J\nforged"

// fillWithOddText sets all text in m to oddText and all numbers to 1, and gives lists one element.
func fillWithOddText(m protoreflect.Message, flags bool, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		value, scalar := map[protoreflect.Kind]any{
			protoreflect.StringKind: oddText, protoreflect.BytesKind: []byte(oddText), protoreflect.BoolKind: flags,
			protoreflect.Uint64Kind: uint64(1), protoreflect.Uint32Kind: uint32(1), protoreflect.Int64Kind: int64(1),
		}[field.Kind()]
		switch {
		case field.IsMap():
		case scalar && field.IsList():
			m.Mutable(field).List().Append(protoreflect.ValueOf(value))
		case scalar:
			m.Set(field, protoreflect.ValueOf(value))
		case field.Message() == nil || depth == 0:
		case field.IsList():
			fillWithOddText(m.Mutable(field).List().AppendMutable().Message(), flags, depth-1)
		default:
			fillWithOddText(m.Mutable(field).Message(), flags, depth-1)
		}
	}
}

// serveOddText starts a server that responds to any method with a message full of oddText.
func serveOddText(t *testing.T, flags bool) string {
	return clitest.Serve(t, nil, grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		name, _ := grpc.MethodFromServerStream(stream)
		method, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(name[1:], "/", ".")))
		if err != nil {
			return err
		}
		response := dynamicpb.NewMessage(method.(protoreflect.MethodDescriptor).Output())
		fillWithOddText(response, flags, 5)
		return stream.SendMsg(response)
	}))
}

func TestReportsEscapeAllTextFromTheCluster(t *testing.T) {
	endpoints := []string{serveOddText(t, false), serveOddText(t, true)}
	for command := range strings.SplitSeq(`status, events, heat, slow, space, tree, history k, lease status, limit list, backup status,
		member list, member list -w table, member safe-to-stop m1, cluster versions, cluster settings, cluster settings set a b,
		shard list, shard list -w table, shard show 1, shard split k, shard merge 1, shard cancel 1, shard move 1 1 2, shard rebalance,
		tenant list, tenant show a, tenant create a, tenant delete a, undo k --to-rev 1 --dry-run, recover --lost 1 --dry-run`, ",") {
		t.Run(strings.TrimSpace(command), func(t *testing.T) {
			t.Parallel()
			all := ""
			for _, endpoint := range endpoints {
				stdout, stderr, _ := kvctlProcess(t, "", append(strings.Fields(command), "--endpoints", endpoint)...)
				all += stdout + stderr
			}
			require.NotContains(t, all, "\x1b")
			require.NotContains(t, all, "\nforged")
			require.Contains(t, all, `odd\x1b[2J\nforged`)
		})
	}
}

func TestErrorsFromTheClusterCannotControlTheTerminal(t *testing.T) {
	endpoint := clitest.Serve(t, nil, grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return status.Error(codes.FailedPrecondition, oddText)
	}))
	_, stderr, _ := kvctl("shard", "list", "--endpoints", endpoint)
	require.Contains(t, stderr, `odd\x1b[2J`)
}
