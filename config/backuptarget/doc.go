// Package backuptarget parses the URL of a continuous backup. The URL is a cluster setting, and is
// validated before the setting changes.
//
// Parsing the result of String gives the same target. URLs with credentials are rejected, because
// every user who can read the settings can see the URL.
//
// # MERGED backup archive seal
//
// Package seal encrypts the continuous backup with age (https://age-encryption.org). It encrypts to
// public keys, so members can write a backup that they cannot read.
//
// It parses keys from settings and from key files. Its errors say what is wrong with a key, and
// never contain a private key.
package backuptarget
