// Package console serves kvd's web console, which shows and manages cluster health, members, shards
// and keys. The console runs in the browser and gets all its data from the JSON gateway. This
// package only serves the static files.
//
// The front end is in web/ and uses TypeScript, Preact and esbuild. `make console`, which needs
// Node and npm, type-checks, tests and bundles it into dist/. The bundle is committed, so that
// building kvd does not need Node. `make test-console` drives the console in Chromium against real
// clusters. `make kubernetes` regenerates the field descriptions of Kubernetes objects from the
// version in kubernetes/go.mod.
//
// # Dependencies
//
// web/package.json pins the front end's dependencies. The bundle includes their licenses.
//
//	preact                            renders the pages
//	yaml                              displays values as YAML
//	diff                              compares versions of a value
//	esbuild, typescript, @types/node  bundling and type checks
//	playwright-core                   browser tests
//
// kubernetes/go.mod pins k8s.io/client-go for the Kubernetes types. It is not linked into kvd.
//
// # Guarantees
//
// The console loads nothing from other hosts, works behind a path prefix, and runs under a content
// security policy that allows only its own scripts. It treats everything that clients have stored
// as text. It marks its data as stale once the member stops responding. A dialog for a key acts on
// the version that it shows, and keeps typed text until the user discards it.
//
// # What it must never do
//
// The console must never store cluster data, or allow anything that the JSON gateway would reject.
package console
