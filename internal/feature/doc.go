// Package feature defines how an operator feature plugs into a member. A feature is one package
// with a constructor that takes its dependencies and returns a [Feature]. The packages below this
// one are features, except admission. See "Add a feature" in docs/architecture.md.
//
// # Guarantees
//
// The API server applies the [Policy] of a method before it calls the handler. It refuses to start
// if a method of a registered service has no handler or no policy. A method requires the root role
// unless its policy says otherwise.
package feature
