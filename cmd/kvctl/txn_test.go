package main

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

// canonical returns the input as txnReader normalizes it for etcdctl.
func canonical(t *testing.T, input string) string {
	t.Helper()
	var out strings.Builder
	require.NoError(t, newTxnReader(strings.NewReader(input)).copyTo(&out), "%q", input)
	return out.String()
}

const transaction = `mod("key1") > "0"
value("key2") = "größer"

put key1 "two words"
del --prefix x

put --lease=1f key1 created
get key1 key9

`

const transactionRead = `mod("key1") > "0"
value("key2") = "größer"

"put" "key1" "two words"
"del" "--prefix" "x"

"put" "--lease=1f" "key1" "created"
"get" "key1" "key9"

`

func inUTF16(order binary.AppendByteOrder, text string) string {
	var bytes []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		bytes = order.AppendUint16(bytes, unit)
	}
	return string(bytes)
}

func TestTxnAcceptsAnyTextEncodingLineEndingAndQuoting(t *testing.T) {
	for how, input := range map[string]string{
		"as documented":         transaction,
		"no last blank line":    strings.TrimSuffix(transaction, "\n"),
		"no last line end":      strings.TrimRight(transaction, "\n"),
		"byte-order mark":       "\ufeff" + transaction,
		"CRLF":                  strings.ReplaceAll(transaction, "\n", "\r\n"),
		"CR":                    strings.ReplaceAll(transaction, "\n", "\r"),
		"UTF-16, little endian": inUTF16(binary.LittleEndian, strings.ReplaceAll(transaction, "\n", "\r\n")),
		"UTF-16, big endian":    inUTF16(binary.BigEndian, transaction),
		"blanks at line ends":   strings.ReplaceAll(transaction, "\n", " \t\n"),
		"two equals signs":      strings.ReplaceAll(transaction, " = ", " == "),
		"no blanks":             strings.NewReplacer(" > ", ">", " = ", "=").Replace(transaction),
		"no quotes":             strings.NewReplacer(`"key1")`, "key1)", `"0"`, "0").Replace(transaction),
		"single quotes":         strings.ReplaceAll(transaction, `"`, "'"),
		"more blank lines":      transaction + "\n\n",
	} {
		t.Run(how, func(t *testing.T) { require.Equal(t, transactionRead, canonical(t, input)) })
	}
	require.Equal(t, "\n\n\n", canonical(t, "\n"))
	require.Equal(t, "\n\"put\" \"k\" \"v\"\n\n\n", canonical(t, "\nput k v"))
	require.Equal(t, "\n\"put\" \"k\" \"\\xfcber\"\n\n\n", canonical(t, "\nput k \xfcber"), "a plain word keeps its bytes")
	require.Equal(t, "\n\"put\" \"k\" \"--\" \"-1\"\n\"put\" \"--ignore-value\" \"k\"\n\"del\" \"k\"\n\n\n",
		canonical(t, "\nput k -- -1\nput --ignore-value k\ndelete k"))
}

func TestTxnRejectsInputThatEtcdctlWouldMisread(t *testing.T) {
	for input, want := range map[string]string{
		"":                           "the input is empty",
		"\nput k one two":            "line 2: put has 3 arguments but takes 2",
		"\n\nput k":                  "line 3: put has 1 arguments but takes 2",
		"\nput --ignore-value k v":   "takes 1",
		"\nget a b c":                "takes 1 or 2",
		"\nput k -1":                 "put -- before",
		"\nput --help":               "line 2: put: ",
		"\nput k \"open":             "unterminated quote",
		"\nput k \"\\z\"":            "is not a valid Go string",
		"\nput k \"\xfcber\"":        "line 2: the input is not valid UTF-8",
		"value(k) = \xfcber":         "line 1: the input is not valid UTF-8",
		"\ninsert k v":               `unknown request "insert"`,
		"mod(\"k\") >= \"1\"":        "has no valid operator: use =, !=, < or >",
		"mod(\"k\") > \"1\" \"2\"":   "is not a comparison",
		"mod(\"k\") > \"one\"":       "line 1: invalid txn compare request",
		"size(\"k\") > \"1\"":        "unknown target size",
		"lease(\"k\") = \"1\"":       "lease comparisons are not supported",
		"put k v":                    "is not a comparison",
		"mod(\"k\") =":               "an argument is missing",
		transaction + "put k v\n":    "unexpected input after line 9, which ends the transaction",
		"m\x00o\x00d\x00(\x00k\x00)": "may be UTF-16 without a byte-order mark",
	} {
		reader := newTxnReader(strings.NewReader(input))
		err := reader.copyTo(io.Discard)
		if err == nil {
			err = reader.rest()
		}
		require.ErrorContains(t, err, want, "%q", input)
	}
}

// The reader stops at the end of the transaction, because the writer may wait for the result
// without closing its pipe.
func TestTxnDoesNotWaitForEOF(t *testing.T) {
	r, w := io.Pipe()
	defer r.Close()
	go func() { _, _ = io.WriteString(w, "\nput k v\n\n\n") }() // the pipe stays open after the write
	var out strings.Builder
	require.NoError(t, newTxnReader(r).copyTo(&out))
	require.Equal(t, "\n\"put\" \"k\" \"v\"\n\n\n", out.String())
}

// storingKV is a fake KV service that records all puts.
type storingKV struct {
	fakeKV
	mu   sync.Mutex
	puts []*etcdserverpb.PutRequest
}

// takePuts returns and clears the recorded puts.
func (s *storingKV) takePuts() []*etcdserverpb.PutRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	puts := s.puts
	s.puts = nil
	return puts
}

func (s *storingKV) Put(_ context.Context, r *etcdserverpb.PutRequest) (*etcdserverpb.PutResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.puts = append(s.puts, r)
	return &etcdserverpb.PutResponse{Header: &etcdserverpb.ResponseHeader{}}, nil
}

func (s *storingKV) Txn(_ context.Context, r *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	if len(r.Compare) != 1 || r.Compare[0].Result != etcdserverpb.Compare_EQUAL {
		return nil, errors.New("another compare was sent")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	response := &etcdserverpb.TxnResponse{Header: &etcdserverpb.ResponseHeader{}, Succeeded: true}
	for _, op := range r.Success {
		s.puts = append(s.puts, op.GetRequestPut())
		response.Responses = append(response.Responses,
			&etcdserverpb.ResponseOp{Response: &etcdserverpb.ResponseOp_ResponsePut{ResponsePut: &etcdserverpb.PutResponse{}}})
	}
	return response, nil
}

func TestTxnAndPutSendValuesFromStdinUnaltered(t *testing.T) {
	kv := &storingKV{}
	endpoint := "--endpoints=" + clitest.ServeAlso(t, nil, func(s *grpc.Server) { etcdserverpb.RegisterKVServer(s, kv) })
	for _, flags := range [][]string{{"txn"}, {"txn", "-i"}} {
		out, errs, code := kvctlProcess(t, "\ufeffvalue(\"a\") == \"b\"\r\n\r\nput k \"two words\"\r\nput l \xfc", append(flags, endpoint)...)
		require.Zero(t, code, errs)
		require.Contains(t, out, "SUCCESS\n\nOK\n\nOK\n")
		puts := kv.takePuts()
		require.Len(t, puts, 2)
		require.Equal(t, "two words", string(puts[0].Value))
		require.Equal(t, "\xfc", string(puts[1].Value))
	}

	// put stores its standard input as raw bytes, without decoding it as text.
	for _, value := range []string{"\ufeffmark\r\n\n", "\xff\xfea\x00", " "} {
		_, errs, code := kvctlProcess(t, value, "put", "k", endpoint)
		require.Zero(t, code, errs)
		puts := kv.takePuts()
		require.Len(t, puts, 1)
		require.Equal(t, value, string(puts[0].Value))
	}

	_, errs, code := kvctl("put", "k", "one", "two", endpoint)
	require.Equal(t, cobrautl.ExitBadArgs, code)
	require.Equal(t, "Error: put takes a key and a value: quote the value if it contains spaces\n", errs)
	_, errs, code = kvctlProcess(t, "\nput k one two\n", "txn", "--endpoints", clitest.UnreachableEndpoint)
	require.Equal(t, cobrautl.ExitInvalidInput, code, "the input is looked at before anybody is asked")
	require.Contains(t, errs, "line 2: put has 3 arguments")
	require.Empty(t, kv.takePuts())
}
