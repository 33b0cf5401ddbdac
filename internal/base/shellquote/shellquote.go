package shellquote

import "strings"

// safePunctuation lists the punctuation characters that need no quoting in a shell argument.
const safePunctuation = "/._-+@%"

// Quote returns word as a single shell argument. It adds single quotes unless word consists only of
// ASCII letters, digits, the characters "/._-+@%" and the characters in alsoSafe. alsoSafe must not
// contain shell metacharacters. Control characters are quoted, but not escaped.
func Quote(word, alsoSafe string) string {
	needsQuotes := func(r rune) bool {
		alphanumeric := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		return !alphanumeric && !strings.ContainsRune(safePunctuation, r) && !strings.ContainsRune(alsoSafe, r)
	}
	if word != "" && !strings.ContainsFunc(word, needsQuotes) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
