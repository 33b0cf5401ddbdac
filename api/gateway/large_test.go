package gateway

import (
	"encoding/base64"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

func TestLargeMessagesAreConvertedLikeSmallOnes(t *testing.T) {
	standard := &runtime.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
	}
	value := base64.StdEncoding.EncodeToString(make([]byte, largeMessage))
	put := `{"key":"aw==","prev_kv":true,"unknown":1,"value":"` + value + `"}`
	for name, text := range map[string]string{
		"plain":           put,
		"spaces around":   "\r\n " + put + "\r\n",
		"text after":      put + "}",
		"second value":    put + `{"lease":7}`,
		"cut off":         put[:len(put)-1],
		"byte order mark": "\ufeff" + put,
		"bad base64":      strings.Replace(put, "aw==", "?", 1),
		"nested value":    `{"other":{"value":"` + value + `"},"value":"dg=="}`,
		"value twice":     `{"value":"` + value + `","value":"dg=="}`,
		"line break":      `{"value":"` + value[:8] + "\r\n\r\n" + value[8:] + `"}`,
		"escape":          `{"value": "\u0041AAA` + value + `"}`,
		"URL alphabet":    `{"value":"-_-_` + value + `"}`,
		"no padding":      `{"value":"` + strings.TrimRight(value, "=") + `"}`,
		"open string":     `{"value":"` + value,
		"only spaces":     strings.Repeat(" ", largeMessage),
	} {
		t.Run(name, func(t *testing.T) {
			r, end := boundBody(httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v3/kv/put", strings.NewReader(text)), 1<<20)
			defer end()
			want, got := &pb.PutRequest{}, &pb.PutRequest{}
			err := largeJSON{standard}.NewDecoder(r.Body).Decode(got)
			if wantErr := standard.NewDecoder(strings.NewReader(text)).Decode(want); wantErr != nil {
				require.EqualError(t, err, wantErr.Error())
				return
			}
			require.NoError(t, err)
			require.True(t, proto.Equal(want, got))

			wantText, err := standard.Marshal(want)
			require.NoError(t, err)
			gotText, err := largeJSON{standard}.Marshal(got)
			require.NoError(t, err)
			require.Equal(t, wantText, gotText)
		})
	}
}
