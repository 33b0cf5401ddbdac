// Package httpbody reads the body of an HTTP request ahead of its handler, and lets the handler use
// those bytes without a copy.
package httpbody
