package writers

import (
	"net/netip"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestWriterIdentityRoundTripsThroughEncoding(t *testing.T) {
	for _, w := range []Writer{
		{},
		{User: "alice"},
		{Socket: true},
		{Cause: kvdpb.HistoryWriter_LEASE_ENDED},
		{Address: netip.MustParseAddr("10.0.0.7")},
		{Cause: kvdpb.HistoryWriter_UNDO, User: "bob", Address: netip.MustParseAddr("fd00::8")},
	} {
		b := w.Append(nil)
		require.Equal(t, w == Writer{}, len(b) == 0)
		require.Equal(t, w, Decode(b))
	}
}

func TestLongUserNamesAreTruncated(t *testing.T) {
	w := Writer{User: "x" + strings.Repeat("é", 300), Address: netip.MustParseAddr("fd00::8")}
	b := w.Append(nil)
	require.Less(t, len(b), 128, "a frame has one byte for the length")
	require.Equal(t, strings.Repeat("é", 47), strings.TrimPrefix(Decode(b).User, "x"))
	// Invalid UTF-8 is truncated too.
	w.User = strings.Repeat("\x80", 300)
	require.Less(t, len(w.Append(nil)), 128)
}

func TestWriterIdentityConvertsToProtobufMessage(t *testing.T) {
	show := func(w Writer) *kvdpb.HistoryWriter { return Message(w.Append(nil)) }
	require.Nil(t, show(Writer{}))
	m := show(Writer{Cause: kvdpb.HistoryWriter_LEASE_REVOKED, User: "a\xffb", Address: netip.MustParseAddr("10.0.0.7")})
	require.Equal(t, kvdpb.HistoryWriter_LEASE_REVOKED, m.Cause)
	require.Equal(t, "10.0.0.7", m.Address)
	require.Equal(t, "a\uFFFDb", m.User)
	require.Equal(t, "unix socket", show(Writer{Socket: true}).Address)
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte{address4, 10, 0, 0, 7, 'a'})
	f.Add([]byte{address6})
	f.Add([]byte{0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		w := Decode(b)
		if again := Decode(w.Append(nil)); len(w.User) <= maxUser && again != w {
			t.Fatalf("%+v, then %+v", w, again)
		}
		if m := Message(b); !utf8.ValidString(m.GetUser()) {
			t.Fatalf("%q", m.GetUser())
		}
	})
}
