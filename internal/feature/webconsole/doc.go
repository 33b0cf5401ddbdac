// Package webconsole is the feature that serves the static files of the web console. The console
// makes all of its requests through the JSON gateway.
package webconsole
