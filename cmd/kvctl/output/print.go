package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// Note prints a remark that is not part of the result. A warning keeps its own label.
func Note(to io.Writer, words string) {
	if !strings.HasPrefix(words, "WARNING: ") {
		words = "Note: " + words
	}
	_, _ = fmt.Fprintln(to, OneLine(words))
}

// LinePrinter returns a function that prints lines, and is safe for concurrent use.
func LinePrinter(w io.Writer) func(format string, args ...any) {
	var mu sync.Mutex
	return func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(w, OneLine(fmt.Sprintf(format, args...)))
	}
}

// WriteJSON prints a response as one line of JSON.
func WriteJSON(out io.Writer, m proto.Message) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return err
	}
	var line bytes.Buffer
	if err := json.Compact(&line, text); err != nil { // protojson's whitespace differs between builds
		return err
	}
	line.WriteByte('\n')
	_, err = out.Write(line.Bytes())
	return err
}

// Warnf prints a warning to the command's standard error.
func Warnf(cmd *cobra.Command, format string, args ...any) {
	fmt.Fprintf(cmd.ErrOrStderr(), "Warning: "+format+"\n", args...)
}
