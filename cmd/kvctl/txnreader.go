package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/textutil"
)

// txnParts is the number of sections in a transaction: compares, success requests and failure
// requests. Each ends with a blank line.
const txnParts = 3

// txnReader converts a hand-written transaction to the strict form that etcdctl parses: every word
// is a quoted Go string, "==" becomes "=", and a blank line ends each section. For input that
// etcdctl would misread, such as a put with two values, it returns an error that names the line.
//
// It stops reading after the last section, because the program that writes the input may be waiting
// for the result.
type txnReader struct {
	source *bufio.Reader
	// typed is set if a user is typing the input. An early EOF then aborts the transaction.
	typed bool
	// flags maps each request (get, put, del) to the flags that it accepts.
	flags map[string]*pflag.FlagSet
	// line counts the lines read. part counts the completed sections (compares, success, failure).
	line, part int
	// waiting holds lines that have been read but not yet parsed.
	waiting []string
}

func newTxnReader(input io.Reader) *txnReader {
	w, _ := input.(io.Writer)
	return &txnReader{
		source: bufio.NewReaderSize(input, 1<<16), typed: w != nil && output.IsTerminal(w),
		flags: map[string]*pflag.FlagSet{
			"put": command.NewPutCommand().Flags(),
			"get": command.NewGetCommand().Flags(),
			"del": command.NewDelCommand().Flags(),
		},
	}
}

// copyTo reads a whole transaction from the input, and writes its normalized form to w.
func (t *txnReader) copyTo(w io.Writer) error {
	if err := t.decode(); err != nil {
		return err
	}
	for t.part < txnParts {
		text, err := t.next()
		if err != nil {
			return err
		}
		if _, err := io.WriteString(w, text+"\n"); err != nil {
			return err
		}
	}
	return nil
}

// decode makes the reader honor a byte order mark, so that UTF-16 input works. It installs the
// decoder only if the first byte could start such a mark, because the decoder blocks until it has
// read further bytes.
func (t *txnReader) decode() error {
	first, err := t.source.Peek(1)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if len(first) == 1 && first[0] >= utf8.RuneSelf {
		t.source = bufio.NewReaderSize(textutil.UTF8Reader(t.source), 1<<16)
	}
	return nil
}

// next returns the next normalized line for etcdctl. The line is empty at the end of a section of
// the transaction.
func (t *txnReader) next() (string, error) {
	text, err := t.read()
	switch {
	case !errors.Is(err, io.EOF):
	case t.line == 0:
		return "", errors.New("no transaction to run: the input is empty")
	case !t.typed:
		t.part++
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("the input ended before the transaction was complete: %w", err)
	}
	if text = strings.TrimSpace(text); text == "" {
		t.part++
		return "", nil
	}
	written := text
	if t.part == 0 {
		text, err = compare(text)
	} else {
		text, err = t.request(text)
	}
	switch {
	case err == nil:
		return text, nil
	case strings.ContainsRune(written, 0):
		return "", fmt.Errorf(
			"line %d contains zero bytes, so the input may be UTF-16 without a byte-order mark: save the input as UTF-8", t.line)
	}
	return "", fmt.Errorf("line %d: %w", t.line, err)
}

// read returns the next line of the input.
func (t *txnReader) read() (string, error) {
	if len(t.waiting) == 0 {
		text, err := t.source.ReadString('\n')
		if err != nil && text == "" {
			return "", err
		}
		t.waiting = []string{text}
		if err != nil && t.line == 0 {
			// The whole input contains no line feed. Split it at carriage returns, in case it uses
			// those as line endings.
			t.waiting = strings.Split(strings.TrimSuffix(text, "\r"), "\r")
		}
	}
	text := t.waiting[0]
	t.waiting = t.waiting[1:]
	t.line++
	return text, nil
}

// rest returns an error if there is more input after the transaction's last section, because that
// input would be silently ignored.
func (t *txnReader) rest() error {
	behind, err := t.source.Peek(t.source.Buffered())
	if err != nil {
		return err
	}
	behind = append(behind[:len(behind):len(behind)], strings.Join(t.waiting, "")...)
	if strings.TrimSpace(string(behind)) == "" {
		return nil
	}
	return fmt.Errorf("unexpected input after line %d, which ends the transaction: "+
		"a transaction has %d sections (compares, success requests, failure requests), and a blank line ends each one",
		t.line, txnParts)
}

// errNotUTF8 is returned for a comparison or a double-quoted string that is not valid UTF-8.
var errNotUTF8 = errors.New(`the input is not valid UTF-8: save the input as UTF-8, and write other bytes as "\xNN"`)

// compare reads a comparison such as mod("key") > "0".
func compare(text string) (string, error) {
	if !utf8.ValidString(text) {
		return "", errNotUTF8
	}
	target, rest, found := strings.Cut(text, "(")
	malformed := fmt.Errorf(`%s is not a comparison such as mod("key") > "0"`, strconv.Quote(text))
	if !found {
		return "", malformed
	}
	key, rest, err := word(rest, ") \t")
	if err != nil {
		return "", err
	}
	rest, found = strings.CutPrefix(strings.TrimSpace(rest), ")")
	if !found {
		return "", malformed
	}
	rest = strings.TrimSpace(rest)
	value := strings.TrimLeft(rest, "=!<>")
	operator := rest[:len(rest)-len(value)]
	switch operator {
	case "==":
		operator = "="
	case "=", "!=", "<", ">":
	default:
		return "", fmt.Errorf("%s has no valid operator: use =, !=, < or >", strconv.Quote(text))
	}
	value, rest, err = word(strings.TrimSpace(value), " \t")
	if err != nil {
		return "", err
	}
	if strings.TrimSpace(rest) != "" {
		return "", malformed
	}
	target = strings.TrimSpace(target)
	if target == "lease" {
		return "", errors.New("lease comparisons are not supported by this command")
	}
	text = fmt.Sprintf("%s(%s) %s %s", target, strconv.Quote(key), operator, strconv.Quote(value))
	if _, err := command.ParseCompare(text); err != nil {
		return "", err
	}
	return text, nil
}

// request parses a get, put or del line, which has the same syntax as on the command line, and
// returns it with every word quoted.
func (t *txnReader) request(text string) (string, error) {
	var words []string
	for rest := text; rest != ""; rest = strings.TrimLeft(rest, blanks) {
		one, behind, err := word(rest, blanks)
		if err != nil {
			return "", err
		}
		words, rest = append(words, one), behind
	}
	if words[0] == "delete" {
		words[0] = "del"
	}
	known := t.flags[words[0]]
	if known == nil {
		return "", fmt.Errorf("unknown request %s: use put, get or del", strconv.Quote(words[0]))
	}
	flags := copyFlags(known)
	if err := flags.Parse(words[1:]); err != nil {
		return "", fmt.Errorf("%s: %w (put -- before a key or value that starts with a dash)", words[0], err)
	}
	count, least, most := flags.NArg(), 1, 2
	if words[0] == "put" {
		least = 2
		if flags.Lookup("ignore-value").Value.String() == "true" {
			least, most = 1, 1
		}
	}
	if count < least || count > most {
		return "", fmt.Errorf("%s has %d arguments but takes %s: quote arguments that contain spaces",
			words[0], count, argumentCount(least, most))
	}
	for i := range words {
		words[i] = strconv.Quote(words[i])
	}
	return strings.Join(words, " "), nil
}

func argumentCount(least, most int) string {
	if least == most {
		return strconv.Itoa(least)
	}
	return fmt.Sprintf("%d or %d", least, most)
}

// blanks are the characters that separate words.
const blanks = " \t\n\f\r"

// word splits off the first word of text: a Go string in double quotes, a literal in single quotes
// or backquotes, or everything up to the first character in ends.
func word(text, ends string) (word, rest string, err error) {
	if text == "" {
		return "", "", errors.New("an argument is missing")
	}
	quote := text[0]
	if quote != '"' && quote != '\'' && quote != '`' {
		end := strings.IndexAny(text, ends)
		if end < 0 {
			end = len(text)
		}
		return text[:end], text[end:], nil
	}
	end := 1
	for end < len(text) && text[end] != quote {
		if text[end] == '\\' && quote == '"' {
			end++
		}
		end++
	}
	if end >= len(text) {
		return "", "", fmt.Errorf("unterminated quote: %s", strconv.Quote(text))
	}
	word, rest = text[1:end], text[end+1:]
	if quote != '"' {
		return word, rest, nil
	}
	if !utf8.ValidString(word) {
		return "", "", errNotUTF8
	}
	word, err = strconv.Unquote(`"` + word + `"`)
	if err != nil {
		return "", "", fmt.Errorf("%s is not a valid Go string literal: %w", text[:end+1], err)
	}
	return word, rest, nil
}

// copyFlags returns flags with the same names but separate storage. The originals are bound to
// variables that etcdctl reads concurrently.
func copyFlags(from *pflag.FlagSet) *pflag.FlagSet {
	to := pflag.NewFlagSet("", pflag.ContinueOnError)
	to.Usage = func() {}
	from.VisitAll(func(f *pflag.Flag) {
		to.AddFlag(&pflag.Flag{Name: f.Name, Shorthand: f.Shorthand, NoOptDefVal: f.NoOptDefVal, Value: &rawFlagValue{kind: f.Value.Type()}})
	})
	return to
}

// rawFlagValue is a flag value that stores its text without parsing it.
type rawFlagValue struct{ kind, text string }

func (n *rawFlagValue) String() string { return n.text }

func (n *rawFlagValue) Type() string { return n.kind }

func (n *rawFlagValue) Set(text string) error { n.text = text; return nil }
