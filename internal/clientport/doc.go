// Package clientport serves gRPC and HTTP, with TLS and without, on one port: it finds out what a
// connection speaks and hands it to the server for that. gRPC has a way of its own with HTTP/2,
// which is much faster than that of a server for pages.
//
// A client that offers HTTP/2 alone speaks gRPC. One that offers HTTP/1.1 as well may be a browser,
// or a client of gRPC behind some proxies: it goes to the server for pages, which has to hand calls
// on (grpc.Server.ServeHTTP).
//
// A port may divert connections to others by the name that they were made for: the server's name of
// TLS, or without TLS the host of the first request.
//
// Connections that have not shown yet what they speak are bounded in number and time.
package clientport
