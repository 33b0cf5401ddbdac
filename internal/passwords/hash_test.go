package passwords

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/bcrypt"
)

func TestSlicedCheckAgreesWithPackageBcrypt(t *testing.T) {
	long := strings.Repeat("p", 72)
	for _, password := range []string{"", "secret", "pässwörd\x00", long} {
		made, err := bcrypt.GenerateFromPassword([]byte(password), 4)
		require.NoError(t, err)
		hash := string(made)
		for _, hash := range []string{
			hash, "$2y" + hash[3:], "$2" + hash[3:], hash + "tail", hash[:59], hash[:30], "", hash[:7] + "!" + hash[8:], hash[:40] + "!" + hash[41:],
		} {
			for _, tried := range []string{password, password + "x"} {
				got, err := Matches([]byte(hash), tried, 2, func() error { return nil })
				require.NoError(t, err)
				require.Equal(t, bcrypt.CompareHashAndPassword([]byte(hash), []byte(tried)) == nil, got, "%q with %q", hash, tried)
			}
		}
	}
}

func TestCheckOfCostlyHashCanBeStopped(t *testing.T) {
	pauses := 0
	ok, err := Matches([]byte("$2a$31$"+strings.Repeat("a", 53)), "guess", 4, func() error {
		if pauses++; pauses == 3 {
			return context.Canceled
		}
		return nil
	})
	require.ErrorIs(t, err, context.Canceled)
	require.False(t, ok)
}
