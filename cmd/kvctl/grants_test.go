package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPrefixesThatLookLikeTypingErrorsNeedLiteral(t *testing.T) {
	for prefix, cause := range map[string]string{
		"/a/ /b/": "list", "/a/, /b/": "list", "/a/,/b/": "list", "a/ b/": "list", "[/a/]": "list", "“/a/”": "quotes", "'/a/'": "quotes",
		"/a/ ": "space", "\u00a0/a/": "space", "/a/\n": "space", "/a/*": "wildcard", "/${APP}/": "variables",
		"<no value>": "variables", "/app/<team>/": "variables", "/app/...": "wildcard", "/app/…": "wildcard",
	} {
		user := grantedUser{Name: "app", Read: []string{"/fine/"}, ReadWrite: []string{prefix}}
		require.ErrorContains(t, user.Check(), cause, prefix)
		user.Literal = true
		require.NoError(t, user.Check(), prefix)
	}
	user := grantedUser{Name: "app", Read: []string{"/", "app", "/my app/", "cn=a,dc=b", "/grüße/", "/o'neil/", "user:", "/$sys/"}}
	require.NoError(t, user.Check())
}
