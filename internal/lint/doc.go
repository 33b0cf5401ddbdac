// Package lint enforces the repository rules that no general linter covers. The rules are tests,
// which `make lint` runs:
//
//   - Imports between top-level folders point downward.
//   - Each top-level folder stays within its budget of lines, and the packages within their number.
//   - Only multiraft imports Dragonboat.
//   - No code adds a go:linkname directive or uses go:norace.
//   - An if or a switch begins with an assignment only if it tests the result.
//   - Every package describes itself in doc.go.
//   - No test sleeps, and every random test can be repeated from its seed.
//   - No comment marks unfinished work, and comments wrap at 100 columns.
//   - No hand-written Go line has more than 160 columns.
//   - Docs and comments refer only to files and packages that exist.
//   - Every raft command is listed in its package's command table.
//   - No log line has the same key twice.
//   - Every dependency is listed in docs/internals/dependencies.md.
//
// The package only reads source files. It uses no network, no build and no other kvd package.
package lint
