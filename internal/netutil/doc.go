// Package netutil has small networking helpers. They find free loopback ports ([FindFreePorts]),
// make an etcd client log in again ([UseRelogin]), and relay a connection over a stream of messages
// ([RelayStream]).
package netutil
