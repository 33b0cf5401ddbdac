package output

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// MemberName returns the member's name, escaped for display, or else its ID in hexadecimal.
func MemberName(name string, id uint64) string {
	return cmp.Or(OneLine(name), strconv.FormatUint(id, 16))
}

// WriteReport writes a report, followed by the members that did not respond.
func WriteReport(w io.Writer, out *strings.Builder, silent []*kvdpb.SilentMember) error {
	for _, m := range silent {
		fmt.Fprintf(out, "%s is not included: %s\n", MemberName(m.Name, m.MemberId), OneLine(m.Why))
	}
	_, err := io.WriteString(w, out.String())
	return err
}

// MemberVersion formats a member's kvd version for display.
func MemberVersion(m *kvdpb.MemberVersion) string {
	switch {
	case !m.Connected:
		return "(no answer)"
	case m.Version == "":
		return "(the first release)"
	}
	return OneLine(m.Version)
}
