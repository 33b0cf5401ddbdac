package logging

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

func TestUnprintableCharactersAreEscaped(t *testing.T) {
	const text = "größer\x1b\x7f\u009b\u202e\U000e0001"
	const escaped = `größer\u001b\u007f\u009b\u202e\udb40\udc01`
	console, structured := &output{}, &output{}
	for _, log := range []*zap.Logger{
		newLogger(console),
		NewLogger(zapcore.NewJSONEncoder(zapcore.EncoderConfig{MessageKey: "msg"}), zap.InfoLevel, structured),
	} {
		log.Info(text, zap.String("name", text))
		require.NoError(t, log.Sync())
	}
	require.Equal(t, []string{escaped + "\t" + `{"name": "` + escaped + `"}`}, console.lines)
	require.Equal(t, []string{`{"msg":"` + escaped + `","name":"` + escaped + `"}`}, structured.lines)
	var parsed map[string]string
	require.NoError(t, json.Unmarshal([]byte(structured.lines[0]), &parsed))
	require.Equal(t, map[string]string{"msg": text, "name": text}, parsed)
}
