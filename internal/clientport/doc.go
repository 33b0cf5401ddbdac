// Package clientport serves gRPC and HTTP, with and without TLS, on one port. It detects each
// connection's protocol and passes the connection to the matching server. gRPC has its own HTTP/2
// implementation, which is much faster than the HTTP server's.
//
// A client that offers only HTTP/2 is a gRPC client. A client that also offers HTTP/1.1 may be a
// browser, or a gRPC client behind a proxy. It goes to the HTTP server, which must forward gRPC
// calls (grpc.Server.ServeHTTP).
//
// A port can divert connections elsewhere based on the requested host name: the TLS server name
// (SNI), or without TLS the host of the first request.
//
// Connections whose protocol is not known yet are limited in number and time.
package clientport
