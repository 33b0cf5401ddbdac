package historycmd

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// valueWidth limits the displayed length of a value, and maxSkippedShown the number of skipped
	// keys that are listed.
	valueWidth      = 48
	maxSkippedShown = 100
)

var changeNames = map[kvdpb.UndoDifference_Change]string{
	kvdpb.UndoDifference_BACK: "back", kvdpb.UndoDifference_CHANGED: "changed", kvdpb.UndoDifference_DELETED: "deleted",
}

func undoKeys(c *kvdpb.UndoCount) int64 { return c.GetBack() + c.GetChanged() + c.GetDeleted() }

// showPlan prints what an undo will do. when is the target time, or empty if it is unknown.
func showPlan(w io.Writer, req *kvdpb.UndoRequest, plan *kvdpb.UndoPlan, when string) error {
	var out strings.Builder
	moment := fmt.Sprintf("revision %d", plan.To)
	if when != "" {
		moment = fmt.Sprintf("%s (revision %d)", when, plan.To)
	}
	switch n := undoKeys(plan.Total); {
	case n > 0:
		fmt.Fprintf(&out, "This brings %s back to %s. ", whichKeys(req), moment)
		if plan.Revisions == 1 {
			fmt.Fprintf(&out, "%s at once:\n", changeKeys(n))
		} else {
			fmt.Fprintf(&out, "%s in %d revisions, so other clients can see intermediate states:\n", changeKeys(n), plan.Revisions)
		}
		showActions(&out, plan.Total)
		showDirectories(&out, plan)
		showExamples(&out, plan)
	case len(plan.Left) > 0:
		fmt.Fprintf(&out, "No keys can be written to restore %s to %s.\n", whichKeys(req), moment)
	case plan.NoKeys:
		fmt.Fprintf(&out, "There is nothing to undo: no key matches %s, now or at %s. Check the argument.\n", whichKeys(req), moment)
	default:
		fmt.Fprintf(&out, "There is nothing to undo for %s: nothing differs from %s.\n", whichKeys(req), moment)
	}
	for _, n := range plan.Left {
		fmt.Fprintf(&out, "\nLeft as it is: %s", showNote(n))
	}
	if _, err := io.WriteString(w, out.String()); err != nil {
		return err
	}
	return showWarnings(w, plan.Warnings)
}

func showWarnings(w io.Writer, warnings []*kvdpb.UndoNote) error {
	for _, n := range warnings {
		if _, err := fmt.Fprintf(w, "\nWarning: %s", showNote(n)); err != nil {
			return err
		}
	}
	return nil
}

func whichKeys(req *kvdpb.UndoRequest) string {
	which := "all keys"
	switch {
	case len(req.Key) > 0:
		which = output.FormatKey(req.Key)
	case string(req.RangeEnd) == "\x00":
		which = "all keys from " + output.FormatKey(req.RangeStart)
	case len(req.RangeStart) > 0:
		which = fmt.Sprintf("the keys from %s up to %s", output.FormatKey(req.RangeStart), output.FormatKey(req.RangeEnd))
	case len(req.Prefix) > 0:
		which = output.FormatKey(req.Prefix) + "…"
	}
	if req.Namespace != "" {
		which += " of namespace " + output.OneLine(req.Namespace)
	}
	return which
}

func changeKeys(n int64) string {
	if n == 1 {
		return "1 key changes"
	}
	return output.FormatCount(n, "key") + " change"
}

// showActions prints how many keys the undo will restore, revert and delete. These lines also serve
// as the legend for the columns of the plan's table.
func showActions(out *strings.Builder, total *kvdpb.UndoCount) {
	for _, action := range []struct {
		keys int64
		text string
	}{
		{total.Back, "To restore (BACK): %s deleted since then"},
		{total.Changed, "To revert (CHANGED): %s modified since then"},
		{total.Deleted, "To delete (DELETED): %s created since then"},
	} {
		if action.keys > 0 {
			fmt.Fprintf(out, "  "+action.text+"\n", output.FormatCount(action.keys, "key"))
		}
	}
	out.WriteByte('\n')
}

func showDirectories(out *strings.Builder, plan *kvdpb.UndoPlan) {
	columns := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(columns, "BACK\tCHANGED\tDELETED\t")
	line := func(c *kvdpb.UndoCount, name string) {
		// The name comes after the last tab, so tabwriter does not right-align it like the numbers.
		fmt.Fprintf(columns, "%d\t%d\t%d\t  %s\n", c.Back, c.Changed, c.Deleted, name)
	}
	for _, c := range plan.Directories {
		switch {
		case c.Further > 0:
			line(c, fmt.Sprintf("(%d more directories)", c.Further))
		case len(c.Directory) == 0:
			line(c, "(without a directory)")
		default:
			line(c, output.FormatKey(c.Directory))
		}
	}
	if len(plan.Directories) > 1 {
		line(plan.Total, "(all)")
	}
	_ = columns.Flush() // writing to a strings.Builder cannot fail
}

func showExamples(out *strings.Builder, plan *kvdpb.UndoPlan) {
	if n := int64(len(plan.Examples)); n < undoKeys(plan.Total) {
		fmt.Fprintf(out, "\n%d of them (--all FILE lists all):\n", n)
	} else {
		out.WriteByte('\n')
	}
	for _, d := range plan.Examples {
		switch d.Change {
		case kvdpb.UndoDifference_BACK:
			fmt.Fprintf(out, "back     %s = %s\n", output.FormatKey(d.Key), showValue(d.Object, d.Then, d.ThenBytes, 0))
		case kvdpb.UndoDifference_DELETED:
			fmt.Fprintf(out, "deleted  %s = %s\n", output.FormatKey(d.Key), showValue(d.Object, d.Now, d.NowBytes, 0))
		default:
			from := firstDifference(d.Then, d.Now)
			line := fmt.Sprintf("changed  %s = ", output.FormatKey(d.Key))
			fmt.Fprintf(out, "%s%s\n", line, showValue(d.Object, d.Now, d.NowBytes, from))
			fmt.Fprintf(out, "%*s%s\n", utf8.RuneCountInString(line), "becomes ", showValue(d.Object, d.Then, d.ThenBytes, from))
		}
	}
}

// firstDifference returns the offset from which to show two values so that their first difference
// is visible.
func firstDifference(a, b []byte) int {
	same := 0
	for same < min(len(a), len(b)) && a[same] == b[same] {
		same++
	}
	if same < valueWidth/2 {
		return 0
	}
	from := same - valueWidth/4
	for from > 0 && !utf8.RuneStart(a[from]) {
		from--
	}
	return from
}

// showValue formats an excerpt of a value on one line, starting at the byte offset from. The
// parameter known holds the first bytes of the value, and size is the value's full length. Binary
// data is described instead of shown. A non-empty object is a description to show in place of the
// excerpt.
func showValue(object string, known []byte, size int64, from int) string {
	if object != "" {
		return fmt.Sprintf("%s (%s)", output.OneLine(object), output.FormatSize(size))
	}
	// If only the start of the value is known, it may end in the middle of a UTF-8 character. Drop
	// that partial character.
	whole := int64(len(known)) == size
	text := known
	for cut := 0; !whole && cut < utf8.UTFMax && !utf8.Valid(text) && len(text) > 0; cut++ {
		text = text[:len(text)-1]
	}
	if !utf8.Valid(text) || bytes.IndexByte(text, 0) >= 0 {
		return fmt.Sprintf("(%s of binary data)", output.FormatSize(size))
	}
	letters := []rune(string(text[min(from, len(text)):]))
	cut := len(letters) > valueWidth || !whole
	shown := output.OneLine(string(letters[:min(len(letters), valueWidth)]))
	if from > 0 {
		shown = "…" + shown
	}
	if cut {
		shown += "…"
	}
	return cmp.Or(shown, `""`)
}

// showNote formats a note of an undo plan, with the number of keys that it concerns and some
// examples.
func showNote(n *kvdpb.UndoNote) string {
	if n.Keys == 0 {
		return output.OneLine(n.Text) + "\n"
	}
	var out strings.Builder
	fmt.Fprintf(&out, "%s, %s\n", output.FormatCount(n.Keys, "key"), output.OneLine(n.Text))
	for _, key := range n.Examples {
		fmt.Fprintf(&out, "  %s\n", output.FormatKey(key))
	}
	if further := n.Keys - int64(len(n.Examples)); further > 0 {
		fmt.Fprintf(&out, "  and %d more\n", further)
	}
	return out.String()
}

// showSkipped lists keys that an undo skipped. The parameter others is the number of keys that were
// skipped earlier, which count toward the limit of maxSkippedShown.
func showSkipped(w io.Writer, left []*kvdpb.UndoDifference, others int) error {
	var out strings.Builder
	for i, d := range left[:min(len(left), max(maxSkippedShown-others, 0))] {
		if i+others == 0 {
			out.WriteString("\nLeft as it is:\n")
		}
		fmt.Fprintf(&out, "  %s: %s\n", output.FormatKey(d.Key), output.OneLine(d.Left))
	}
	_, err := io.WriteString(w, out.String())
	return err
}

// showWritten prints the result of an undo and how to revert it. The parameter left is the number
// of keys that the undo skipped.
func showWritten(w io.Writer, p *kvdpb.UndoProgress, left int, reversal string) error {
	var out strings.Builder
	if left > maxSkippedShown {
		fmt.Fprintf(&out, "  and %d more\n", left-maxSkippedShown)
	}
	switch {
	case p.First == 0:
		out.WriteString("\nNothing had to be written.\n")
	case p.First == p.Last:
		fmt.Fprintf(&out, "\nDone: revision %d has put %s back.\n", p.First, output.FormatCount(p.Written, "key"))
	default:
		fmt.Fprintf(&out, "\nDone: revisions %d to %d have put %s back.\n", p.First, p.Last, output.FormatCount(p.Written, "key"))
	}
	if p.First != 0 {
		fmt.Fprintf(&out, "This takes it back:\n  %s\n", reversal)
	}
	_, err := io.WriteString(w, out.String())
	return err
}

// undoLine returns the `kvctl undo` command line that performs req. The parameter further holds
// additional flags for that command line.
func undoLine(cluster textutil.CommandTarget, req *kvdpb.UndoRequest, further string) string {
	flags := fmt.Sprintf("--to-rev %d", req.To)
	if req.Until != 0 {
		flags += fmt.Sprintf(" --until-rev %d", req.Until)
	}
	flags += further
	word := func(key []byte) string { return output.ShellWord(output.FormatKey(key)) }
	keys := []string{"''"}
	switch {
	case len(req.Key) > 0:
		keys[0] = word(req.Key)
	case len(req.RangeStart) > 0:
		keys = []string{word(req.RangeStart), word(req.RangeEnd)}
	case len(req.Prefix) > 0:
		keys[0] = word(req.Prefix)
		fallthrough
	default:
		flags = "--prefix " + flags
	}
	if req.DeletedOnly {
		flags += " --deleted-only"
	}
	if req.WrittenByUndo {
		flags += " --written-by-undo"
	}
	if req.WithoutLease {
		flags += " --without-lease"
	}
	if req.WithLeased {
		flags += " --with-leased"
	}
	if req.Namespace != "" {
		flags += " --namespace " + output.ShellWord(req.Namespace)
	}
	if slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(key, "-") }) {
		return cluster.Command("undo %s -- %s", flags, strings.Join(keys, " "))
	}
	return cluster.Command("undo %s %s", strings.Join(keys, " "), flags)
}
