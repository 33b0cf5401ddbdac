// Package extension declares optional extensions of released interfaces, where the caller and the
// implementation are in different packages.
//
// A released interface cannot gain methods, so its caller finds newer methods with a type
// assertion. That assertion also fails if a method is renamed, or if a wrapper hides it. Prefer a
// new Config field. For every extension, here or elsewhere, internal/lint requires two things:
//
//   - The compiler checks that kvd's own implementation has the methods. Put the check where the
//     value is passed, if possible, so that it also covers a wrapper that is added later.
//   - A paragraph that begins with "Without it," documents what other implementations get. That
//     must be an error or a safe default.
package extension
