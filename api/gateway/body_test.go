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

	"github.com/kvd-io/kvd/api/internal/httpbody"
)

func TestBufferedBodyIsDecodedWholeAndKeepsItsSizeLimit(t *testing.T) {
	for _, value := range []string{"small", strings.Repeat("large", largeMessage)} {
		text := `{"value":"` + base64.StdEncoding.EncodeToString([]byte(value)) + `"}`
		size := int64(len(text))
		for _, buffered := range [][]int64{{5}, {size}, {size + 1}, {5, size + 1}} {
			decode := func(limit int64) (string, error) {
				r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v3/kv/put", strings.NewReader(text))
				for _, bytes := range buffered {
					read, err := httpbody.Buffer(r, bytes)
					require.NoError(t, err)
					require.Equal(t, min(bytes, size), read)
				}
				r, end := boundBody(r, limit)
				defer end()
				put := &pb.PutRequest{}
				err := largeJSON{&runtime.JSONPb{}}.NewDecoder(r.Body).Decode(put)
				return string(put.Value), err
			}
			got, err := decode(size)
			require.NoError(t, err)
			require.Equal(t, value, got)
			_, err = decode(size - 2)
			require.ErrorContains(t, err, "request is too large")
		}
	}
}
