package certfile

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
)

// maxBytes is the maximum file size. It exceeds the size of any CA bundle.
const maxBytes = 16 << 20

// Read reads a PEM file. If the file has another format, the error names the file and the format.
func Read(path string) ([]byte, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case info.IsDir():
		return nil, fmt.Errorf("%s is a directory, not a PEM file", path)
	case info.Size() > maxBytes:
		return nil, fmt.Errorf("%s has %d bytes, which is too large for a PEM file", path, info.Size())
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return content, Check(path, content)
}

var (
	begin = []byte("-----BEGIN ")
	mark  = []byte("\xef\xbb\xbf")
)

// Check returns an error that explains why PEM parsers would skip some or all of content. path is
// used only in the error.
func Check(path string, content []byte) error {
	if bytes.HasPrefix(content, mark) {
		return fmt.Errorf(
			"%s begins with a byte-order mark, which hides its first PEM block: save it as plain text without the mark", path)
	}
	if isUTF16(content) {
		return fmt.Errorf("%s is saved as UTF-16: save it as plain text (iconv -f UTF-16 -t ASCII %s)", path, path)
	}
	if block, _ := pem.Decode(content); block != nil {
		if block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "" {
			return fmt.Errorf("%s contains a key that is encrypted with a passphrase, which kvd does not support: "+
				"decrypt it (openssl pkey -in %s -out NEW)", path, path)
		}
		return nil
	}
	return fmt.Errorf("%s contains no PEM data: %s", path, diagnose(path, content))
}

// isUTF16 reports whether content is PEM encoded as UTF-16, with or without a byte order mark.
func isUTF16(content []byte) bool {
	return bytes.Contains(content, []byte("-\x00-\x00-")) && !bytes.Contains(content, begin)
}

// diagnose describes what is wrong with a file that has no PEM block, and how to fix it.
func diagnose(path string, content []byte) string {
	trimmed := bytes.TrimSpace(content)
	switch {
	case len(trimmed) == 0:
		return "it is empty"
	case bytes.Contains(content, begin) && bytes.Contains(content, []byte(`\n`)):
		return `its line ends are written as \n: write real ones (printf '%b')`
	case bytes.Contains(content, begin) && bytes.IndexByte(content, '\r') >= 0 && bytes.IndexByte(content, '\n') < 0:
		return "its lines end with only a carriage return: save it with LF or CRLF line endings"
	case indented(content):
		return "its lines are indented: remove the leading spaces"
	case bytes.Contains(content, begin):
		return "its PEM block is truncated or corrupt"
	}
	if kind, command := identifyDER(content); kind != "" {
		return fmt.Sprintf("it is %s: convert it (openssl %s -in %s -out NEW)", kind, command, path)
	}
	if der, err := base64.StdEncoding.DecodeString(string(bytes.Join(bytes.Fields(trimmed), nil))); err == nil {
		if kind, _ := identifyDER(der); kind != "" {
			return "the lines -----BEGIN ...----- and -----END ...----- around its text are missing"
		}
	}
	return "its format is not recognized"
}

// indented reports whether PEM lines begin with blanks, as they do when cut out of YAML.
func indented(content []byte) bool {
	for line := range bytes.Lines(content) {
		if text := bytes.TrimLeft(line, " \t"); len(text) < len(line) && bytes.HasPrefix(text, begin) {
			return true
		}
	}
	return false
}

// identifyDER names the kind of content in DER form, and openssl's command that converts it.
func identifyDER(content []byte) (kind, command string) {
	var whole asn1.RawValue
	if _, err := asn1.Unmarshal(content, &whole); err != nil || whole.Tag != asn1.TagSequence {
		return "", ""
	}
	if _, err := x509.ParseCertificates(content); err == nil {
		return "a certificate in DER format", "x509 -inform der"
	}
	if _, err := x509.ParseRevocationList(content); err == nil {
		return "a revocation list in DER format", "crl -inform der"
	}
	for _, parse := range []func([]byte) error{
		func(b []byte) error { _, err := x509.ParsePKCS8PrivateKey(b); return err },
		func(b []byte) error { _, err := x509.ParsePKCS1PrivateKey(b); return err },
		func(b []byte) error { _, err := x509.ParseECPrivateKey(b); return err },
	} {
		if parse(content) == nil {
			return "a private key in DER format", "pkey -inform der"
		}
	}
	if _, err := x509.ParsePKIXPublicKey(content); err == nil {
		return "a public key in DER format", "pkey -pubin -inform der"
	}
	// A PKCS#12 file is a sequence that begins with the version 3.
	var version int
	if _, err := asn1.Unmarshal(whole.Bytes, &version); err == nil && version == 3 {
		return "a PKCS#12 file (.pfx, .p12)", "pkcs12 -nodes"
	}
	return "", ""
}
