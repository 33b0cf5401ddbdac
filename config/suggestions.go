package config

import (
	"iter"
	"slices"
	"strings"
	"unicode"

	"github.com/hbollon/go-edlib"
)

// nearest returns the name that is most similar to a word, and whether it is close enough to
// suggest. Case and separators are ignored. A name with words left out also matches: ca-file
// matches trusted-ca-file.
func nearest(word string, names iter.Seq[string]) (name string, meant bool) {
	parts := strings.ReplaceAll(strings.ToLower(word), "_", "-")
	word = plain(word)
	best := -1
	for candidate := range names {
		d := distance(word, plain(candidate))
		if strings.Contains(parts, "-") && strings.Contains("-"+candidate+"-", "-"+parts+"-") {
			d = min(d, 1)
		}
		if best < 0 || d < best || (d == best && shorter(candidate, name)) {
			name, best = candidate, d
		}
	}
	return name, best >= 0 && best <= len(name)/5
}

// misspelled returns the name that word is a typo of, or an empty string. word must contain all
// parts of the name in order, each with at most one typo. Names that only share some parts do not
// match, because they may belong to another program.
func misspelled(word string, names iter.Seq[string]) string {
	parts := strings.FieldsFunc(strings.ToLower(word), func(r rune) bool { return strings.ContainsRune("-_. ", r) })
	for _, name := range slices.Sorted(names) {
		meant := strings.Split(name, "-")
		if distance(plain(word), plain(name)) <= 1 || slices.EqualFunc(parts, meant, nearlyEqual) {
			return name
		}
	}
	return ""
}

// nearlyEqual reports whether word matches meant, allowing for a typo if both have at least three
// letters.
func nearlyEqual(word, meant string) bool {
	return word == meant || len(meant) > 2 && len(word) > 2 && distance(word, meant) <= 1+len(meant)/8
}

// related returns the name that shares the most words with key. It is the fallback when nearest
// finds no close match.
func related(key string, names iter.Seq[string]) string {
	words := wordsOf(key)
	best, most := "", -1
	for name := range names {
		shared := 0
		for _, word := range wordsOf(name) {
			if slices.Contains(words, word) {
				shared++
			}
		}
		if shared > most || (shared == most && shorter(name, best)) {
			best, most = name, shared
		}
	}
	return best
}

// wordsOf splits a name into words, in their singular form.
func wordsOf(name string) []string {
	words := strings.FieldsFunc(strings.ToLower(name), func(r rune) bool { return !unicode.IsLetter(r) })
	for i, word := range words {
		words[i] = strings.TrimSuffix(word, "s")
	}
	return words
}

func shorter(a, b string) bool { return len(a) < len(b) || (len(a) == len(b) && a < b) }

func plain(word string) string {
	return strings.NewReplacer("_", "", "-", "", " ", "", ".", "").Replace(strings.ToLower(word))
}

// maxCompared limits the length of the words that are compared.
const maxCompared = 64

// distance returns the edit distance between a and b. Swapping adjacent letters is one edit.
func distance(a, b string) int {
	if len(a) > maxCompared {
		return len(a)
	}
	return edlib.OSADamerauLevenshteinDistance(a, b)
}

// clusterSettings names the settings that the cluster stores, and that are no member settings. A
// test in placement/clusterstate keeps the list complete.
const clusterSettings = `replicas repair repair-after-seconds balance-replicas owners-follow-sequencer balance-owners
spread-owners-cpu split-by-size split-bytes split-by-load split-writes merge-small merge-bytes merge-after-seconds
max-changes max-splits-per-minute max-merges-per-minute max-transfers-per-minute raise-level backup-target
backup-keep-days backup-encrypt-to backup-tenants backup-format history-seconds copy-bytes-per-second`

// clusterSetting returns the cluster setting that a key names, or an empty string.
func clusterSetting(key string) string {
	for name := range strings.FieldsSeq(clusterSettings) {
		if plain(name) == plain(key) {
			return name
		}
	}
	return ""
}
