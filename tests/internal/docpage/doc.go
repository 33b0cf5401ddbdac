// Package docpage reads the code blocks of the manual's pages, so that tests can run them.
package docpage
