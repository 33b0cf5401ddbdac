// Package console serves kvd's pages for people: how the cluster is, its members, shards and keys,
// and what can be done with them. The pages run in the browser and know no more than the JSON
// gateway tells them; this package only hands them out.
//
// The front end lies in web/: TypeScript, Preact and esbuild. `make console`, which needs Node and
// npm, checks, tests and bundles it into dist/. That is committed, so that building kvd needs no
// Node. `make test-console` clicks through the pages in Chromium, on real clusters. `make
// kubernetes` writes the fields of Kubernetes' objects anew, from the version that
// kubernetes/go.mod names.
//
// # What it promises
//
// The pages need no other host, work behind a path prefix, and run under a content security policy
// that lets no script in but their own. What clients stored is text to them.
//
// # What it must never do
//
// Hold data of the cluster, or let anybody do what the JSON gateway would refuse.
package console
