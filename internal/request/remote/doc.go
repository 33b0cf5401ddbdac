// Package remote determines where a request came from, for display in logs and listings. It trusts
// the connection's address. Of the request's metadata, it trusts only what the JSON gateway has
// added.
package remote
