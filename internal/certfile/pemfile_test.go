package certfile

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"encoding/binary"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

func utf16LE(mark, text string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(mark + text)) {
		b = binary.LittleEndian.AppendUint16(b, unit)
	}
	return string(b)
}

func TestReadErrorExplainsWhyFileIsNotValidPEM(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "m1"}, NotAfter: time.Now().Add(time.Hour)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	sec1, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	require.NoError(t, err)
	pkcs12, err := asn1.Marshal(struct {
		Version int
		Rest    []int
	}{3, []int{1}})
	require.NoError(t, err)
	text := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}))

	for how, row := range map[string]struct{ content, want string }{
		"plain":                      {text, ""},
		"CRLF":                       {strings.ReplaceAll(text, "\n", "\r\n"), ""},
		"a heading before it":        {"Bag Attributes\n  name: x\n" + text, ""},
		"CR":                         {strings.ReplaceAll(text, "\n", "\r"), "only a carriage return"},
		"no last line end":           {strings.TrimSpace(text), ""},
		"blank lines":                {"\n\n" + text + "\n\n", ""},
		"byte-order mark":            {"\ufeff" + text, "begins with a byte-order mark"},
		"UTF-16":                     {utf16LE("\ufeff", text), "is saved as UTF-16"},
		"UTF-16 without mark":        {utf16LE("", text), "is saved as UTF-16"},
		"empty":                      {" \n", "it is empty"},
		"indented":                   {"  " + strings.ReplaceAll(text, "\n", "\n  "), "its lines are indented"},
		"escaped line ends":          {strings.ReplaceAll(text, "\n", `\n`), `its line ends are written as \n`},
		"cut off":                    {text[:len(text)/2], "truncated or corrupt"},
		"without its first line":     {base64.StdEncoding.EncodeToString(cert), "-----BEGIN ...----- and"},
		"certificate in DER":         {string(cert), "a certificate in DER format: convert it (openssl x509 -inform der -in "},
		"key in DER":                 {string(pkcs8), "a private key in DER format: convert it (openssl pkey -inform der"},
		"older key in DER":           {string(sec1), "a private key in DER format"},
		"public key in DER":          {string(public), "a public key in DER format"},
		"PKCS#12":                    {string(pkcs12), "a PKCS#12 file"},
		"encrypted key":              {string(pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte{1}})), "encrypted with a passphrase"},
		"something else":             {"hello", "its format is not recognized"},
		"certificates, UTF-8 inside": {"# grüße\n" + text, ""},
	} {
		path := filepath.Join(t.TempDir(), "file.pem")
		require.NoError(t, os.WriteFile(path, []byte(row.content), 0o600))
		got, err := Read(path)
		if row.want == "" {
			require.NoError(t, err, how)
			require.Equal(t, row.content, string(got), how)
			continue
		}
		require.ErrorContains(t, err, path, how)
		require.ErrorContains(t, err, row.want, how)
	}
	_, err = Read(t.TempDir())
	require.ErrorContains(t, err, "is a directory")
	_, err = Read(filepath.Join(t.TempDir(), "none"))
	require.ErrorIs(t, err, os.ErrNotExist)
}

func FuzzCheck(f *testing.F) {
	f.Add([]byte("-----BEGIN X-----\n-----END X-----"))
	f.Add([]byte("\x30\x03\x02\x01\x03"))
	f.Fuzz(func(t *testing.T, content []byte) {
		block, _ := pem.Decode(content)
		if err := Check("f", content); err == nil && (block == nil || bytes.HasPrefix(content, mark)) {
			t.Fatal("let pass what libraries do not read")
		}
	})
}
