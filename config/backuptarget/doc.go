// Package backuptarget parses the settings that say where a continuous backup is stored and how it
// is encrypted.
//
// A [Target] is the backup's URL. The URL is a cluster setting, and is validated before the setting
// changes. Parsing the result of String gives the same target. URLs with credentials are rejected,
// because every user who can read the settings can see the URL.
//
// The backup is encrypted with age (https://age-encryption.org) to public keys ([Recipients]), so
// members can write a backup that they cannot read. Reading it takes private keys ([Identities]).
// Keys come from settings and from key files. An error says what is wrong with a key, and never
// contains a private key.
package backuptarget
