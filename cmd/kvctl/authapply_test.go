package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAuthApplyExplainsLikelyMistakes(t *testing.T) {
	endpoint, _ := serveRecorder(t, "")
	path := filepath.Join(t.TempDir(), "users.yaml")
	for content, want := range map[string]string{
		"users: [{name: a, read: /a/}]":           "line 1: expected a list: put the value in brackets",
		"users: [{name: a, read: ['/app/*']}]":    "cannot contain a wildcard",
		"users: [{name: a, readwrite: [/a/, ~]}]": "empty prefix",
		"users: [{name: a, read: [/a/ /b/]}]":     "set literal: true",
		"# none yet":                              "lists no users",
	} {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		_, stderr, _ := kvctl("auth", "apply", "-f", path, "--endpoints", endpoint)
		require.Contains(t, stderr, want)
	}
}
