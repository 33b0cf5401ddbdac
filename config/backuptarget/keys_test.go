package backuptarget

//lint:file-ignore SA1019 kvd still accepts X25519 keys

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
)

func seal(t *testing.T, to *Recipients, plain []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	w, err := to.Writer(&out)
	require.NoError(t, err)
	_, err = w.Write(plain)
	require.NoError(t, errors.Join(err, w.Close()))
	return out.Bytes()
}

func open(keys *Identities, sealed []byte) (string, error) {
	r, err := keys.Reader(bytes.NewReader(sealed))
	if err != nil {
		return "", err
	}
	plain, err := io.ReadAll(r)
	return string(plain), err
}

func inUTF16(text string) string {
	out := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(text)) {
		out = binary.LittleEndian.AppendUint16(out, unit)
	}
	return string(out)
}

// TestPrivateKeyFileIsReadInAnyTextEncoding checks that key files stay readable after editors,
// shells or mail programs have changed their encoding or line endings.
func TestPrivateKeyFileIsReadInAnyTextEncoding(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	public, secret := key.Recipient().String(), key.String()
	_, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	sshPublic, err := ssh.NewPublicKey(private.Public())
	require.NoError(t, err)
	block, err := ssh.MarshalPrivateKey(private, "me@here")
	require.NoError(t, err)
	locked, err := ssh.MarshalPrivateKeyWithPassphrase(private, "me@here", []byte("open"))
	require.NoError(t, err)

	to, err := ParseRecipients(public + ", " + strings.TrimSpace(string(ssh.MarshalAuthorizedKey(sshPublic))) + " me@here\r\n# a comment\r\n")
	require.NoError(t, err)
	require.Equal(t, 2, to.Len())
	again, err := ParseRecipients(to.String())
	require.NoError(t, err)
	require.Equal(t, to.String(), again.String())
	sealed := seal(t, to, []byte("secrets"))

	generated := "# created: 2026-12-23T14:05:00Z\n# public key: " + public + "\n" + secret + "\n"
	for name, text := range map[string]string{
		"as made":          generated,
		"CRLF":             strings.ReplaceAll(generated, "\n", "\r\n"),
		"byte-order mark":  "\ufeff" + generated,
		"UTF-16":           inUTF16(generated),
		"without an end":   "  " + secret + " # mine",
		"SSH":              string(pem.EncodeToMemory(block)),
		"SSH with CRLF":    strings.ReplaceAll(string(pem.EncodeToMemory(block)), "\n", "\r\n"),
		"SSH, passphrase":  string(pem.EncodeToMemory(locked)),
		"SSH, no last end": strings.TrimSpace(string(pem.EncodeToMemory(block))),
	} {
		path := filepath.Join(t.TempDir(), "key")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		keys, err := ReadIdentities([]string{path}, func(string) ([]byte, error) { return []byte("open"), nil })
		require.NoError(t, err, name)
		got, err := open(keys, sealed)
		require.NoError(t, err, name)
		require.Equal(t, "secrets", got, name)
	}
	for name, test := range map[string][2]string{
		"a public key":    {public, "has a public key"},
		"nothing":         {"# no key here\n", "has no private key"},
		"something else":  {"password", "line 1 has no private key"},
		"a cut key":       {secret[:30], "line 1 has no private key"},
		"encrypted":       {"age-encryption.org/v1\n-> scrypt", "decrypt it first"},
		"encrypted, text": {"-----BEGIN AGE ENCRYPTED FILE-----\nYWdl", "decrypt it first"},
	} {
		path := filepath.Join(t.TempDir(), "key")
		require.NoError(t, os.WriteFile(path, []byte(test[0]), 0o600))
		_, err := ReadIdentities([]string{path}, nil)
		require.ErrorContains(t, err, test[1], name)
		require.NotContains(t, err.Error(), secret[:30], name)
	}
}

func TestParseRecipientsRejectsInvalidPublicKeys(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	hybrid, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	public := key.Recipient().String()
	for text, want := range map[string]string{
		"me":                                "is not a public key",
		public[:20]:                         "cannot be read",
		strings.Replace(public, "1", "", 1): "is not a public key",
		key.String():                        "is a private key",
		"ssh-ed25519":                       "cannot be read",
		public + "," + hybrid.Recipient().String(): "cannot be combined",
		strings.Repeat(public+",", maxKeys+1):      "the limit is",
	} {
		_, err := ParseRecipients(text)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), key.String())
	}
	for _, none := range []string{"", " , \n", "# nobody"} {
		to, err := ParseRecipients(none)
		require.NoError(t, err)
		require.Nil(t, to)
		require.Empty(t, to.String())
	}
}

func TestDecryptionFailsWithMissingOrWrongPrivateKey(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	other, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	to, err := ParseRecipients(key.Recipient().String())
	require.NoError(t, err)
	sealed := seal(t, to, []byte("secrets"))
	_, err = open(nil, sealed)
	require.ErrorIs(t, err, ErrNoKey)
	_, err = open(&Identities{[]age.Identity{other}}, sealed)
	require.ErrorIs(t, err, ErrOtherKey)
}

// Size must be exact, because an upload declares the file's size before encrypting it.
func TestPredictedEncryptedSizeMatchesActualSize(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	to, err := ParseRecipients(key.Recipient().String())
	require.NoError(t, err)
	for _, n := range []int{0, 1, chunkBytes - 1, chunkBytes, chunkBytes + 1, 3 * chunkBytes, 1 << 20} {
		want, err := to.Size(int64(n))
		require.NoError(t, err)
		require.Len(t, seal(t, to, make([]byte, n)), int(want), "%d bytes", n)
	}
}

func TestCommentedOutKeysAreIgnored(t *testing.T) {
	var keys [3]string
	for i := range keys {
		key, err := age.GenerateX25519Identity()
		require.NoError(t, err)
		keys[i] = key.Recipient().String()
	}
	text := "# left the team: " + keys[0] + ", " + keys[1] + "\r\n\r\n" + keys[2] + " \r\n"
	for _, parse := range []func(string) (*Recipients, error){ParseRecipients, ParseRecipientsFile} {
		to, err := parse(text)
		require.NoError(t, err)
		require.Equal(t, keys[2], to.String())
	}
	_, err := ParseRecipientsFile(keys[0] + "," + keys[1])
	require.Error(t, err, "age takes one key per line")
}
