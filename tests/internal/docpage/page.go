package docpage

import (
	"regexp"
	"strings"
	"testing"
)

// Page holds the code blocks of a Markdown file.
type Page struct {
	commands []string
	// Pending holds the sh blocks that no test has used yet.
	Pending map[string]bool
	// YAML holds the yaml blocks.
	YAML []string
}

var codeBlock = regexp.MustCompile("(?s)```(\\w*)\n(.*?) *```")

// Parse finds the code blocks in Markdown text.
func Parse(content string) *Page {
	p := &Page{Pending: map[string]bool{}}
	for _, match := range codeBlock.FindAllStringSubmatch(content, -1) {
		switch language, block := match[1], match[2]; {
		case language == "sh":
			p.Pending[block] = true
			p.commands = append(p.commands, block)
		case language == "yaml":
			p.YAML = append(p.YAML, block)
		case language == "" && !strings.HasPrefix(strings.TrimSpace(block), "$"): // not a transcript
			p.commands = append(p.commands, block)
		}
	}
	return p
}

// Block returns the first block of commands that contains text.
func (p *Page) Block(t *testing.T, text string) string {
	t.Helper()
	for _, block := range p.commands {
		if strings.Contains(block, text) {
			delete(p.Pending, block)
			return block
		}
	}
	t.Fatalf("the page has no commands with %q", text)
	return ""
}
