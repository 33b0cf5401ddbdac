package auth

import (
	"encoding/pem"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// A key file that is not valid PEM is rejected with an error that describes its actual format.
func TestKeyFileThatIsNotPEMIsRejectedWithItsActualFormat(t *testing.T) {
	private, public := keyFiles(t, "ES")
	for _, path := range []string{private, public} {
		good, err := os.ReadFile(path)
		require.NoError(t, err)
		block, _ := pem.Decode(good)
		for want, content := range map[string]string{
			"begins with a byte-order mark": "\ufeff" + string(good),
			"key in DER format: convert it": string(block.Bytes),
			"it is empty":                   "",
		} {
			require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
			err := CheckTokenOption("jwt,sign-method=ES256,priv-key=" + private + ",pub-key=" + public)
			require.ErrorIs(t, err, ErrInvalidAuthOpts)
			require.ErrorContains(t, err, path)
			require.ErrorContains(t, err, want)
		}
		require.NoError(t, os.WriteFile(path, good, 0o600))
	}
	require.NoError(t, CheckTokenOption("jwt,sign-method=ES256,priv-key="+private+",pub-key="+public))
}
