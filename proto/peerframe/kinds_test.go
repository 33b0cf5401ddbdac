package peerframe

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// pinned lists the number of each frame kind, which is part of the wire format. Add rows, but never
// change one.
var pinned = map[string]byte{
	"SequencerRequest":        0x01,
	"SequencerResponse":       0x02,
	"SequencerLeave":          0x03,
	"SequencerTake":           0x04,
	"SequencerVoteRequest":    0x05,
	"SequencerVote":           0x06,
	"SequencerVotedRequest":   0x07,
	"RouterRequest":           0x10,
	"RouterReply":             0x11,
	"RouterCancel":            0x12,
	"RouterResolve":           0x13,
	"RouterResolveReply":      0x14,
	"RouterFarewell":          0x15,
	"RouterRequestWithWriter": 0x16,
	"CallRequest":             0xf0,
	"CallReply":               0xf1,
	"TunnelEnvelope":          0xf2,
}

// declared reads the kinds from the source, so that a new kind cannot escape the tests.
func declared(t *testing.T) map[string]byte {
	file, err := parser.ParseFile(token.NewFileSet(), "kinds.go", nil, 0)
	require.NoError(t, err)
	kinds := map[string]byte{}
	for _, spec := range file.Decls[0].(*ast.GenDecl).Specs {
		constant := spec.(*ast.ValueSpec)
		kind, err := strconv.ParseUint(constant.Values[0].(*ast.BasicLit).Value, 0, 8)
		require.NoError(t, err)
		kinds[constant.Names[0].Name] = byte(kind)
	}
	return kinds
}

func TestFrameKindNumbersAreUnchangedAndDistinct(t *testing.T) {
	kinds := declared(t)
	require.Equal(t, pinned, kinds)
	names := map[byte]string{}
	for name, kind := range kinds {
		require.Empty(t, names[kind], "%s has the number of another kind", name)
		names[kind] = name
	}
}

func TestEachFrameKindIsRoutedToItsHandler(t *testing.T) {
	prefixes := map[Handler]string{Sequencer: "Sequencer", Router: "Router", Call: "Call", Tunnel: "Tunnel"}
	for name, kind := range declared(t) {
		prefix, ok := prefixes[HandlerOf([]byte{kind})]
		require.True(t, ok && strings.HasPrefix(name, prefix), "%s goes to the handler %q", name, prefix)
	}
	require.Equal(t, None, HandlerOf(nil))
	for kind, want := range map[byte]Handler{0x00: Sequencer, 0x0f: Sequencer, 0x1f: Router, 0xef: Router, 0xff: Router} {
		require.Equal(t, want, HandlerOf([]byte{kind}), "unassigned kind %#x", kind)
	}
}
