// Package contexts reads and edits kvctl's contexts file. A context is a name for the endpoints of
// a cluster and the credentials for them. The file holds paths, and never a secret. Edits are
// atomic, and keep the comments and entries that they do not concern.
package contexts
