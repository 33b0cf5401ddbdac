package output

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"sync"
)

// JSONLines returns a writer that sends only JSON to w. A line that is a JSON object or array
// passes unchanged, and any other line that is not blank becomes {"message": line}. The writer is
// safe for concurrent use.
func JSONLines(w io.Writer) io.Writer { return &jsonLines{to: w} }

type jsonLines struct {
	mu      sync.Mutex
	to      io.Writer
	partial []byte
}

func (j *jsonLines) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.partial = append(j.partial, p...)
	for line := range bytes.Lines(j.partial) {
		if line[len(line)-1] != '\n' {
			break
		}
		j.partial = j.partial[len(line):]
		if err := j.writeLine(line); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

func (j *jsonLines) writeLine(line []byte) (err error) {
	if (line[0] == '{' || line[0] == '[') && json.Valid(line) {
		_, err = j.to.Write(line)
	} else if text := strings.TrimSpace(string(line)); text != "" {
		err = json.NewEncoder(j.to).Encode(map[string]string{"message": text})
	}
	return err
}
