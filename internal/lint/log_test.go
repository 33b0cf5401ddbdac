package lint

import (
	"go/ast"
	"go/token"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/logutil"
)

// If a JSON log line has a duplicate key, parsers drop one of the values. The keys that the log
// encoder adds count too.
func TestNoLogLineHasDuplicateKeys(t *testing.T) {
	own := logutil.DefaultZapLoggerConfig.EncoderConfig
	taken := map[string]bool{}
	for _, key := range []string{own.LevelKey, own.TimeKey, own.NameKey, own.CallerKey, own.MessageKey, own.StacktraceKey} {
		taken[key] = true
	}
	require.True(t, taken["level"])
	checked := 0
	for _, file := range goFiles(t) {
		if _, logs := file.imports(t)["go.uber.org/zap"]; !logs || file.test() {
			continue
		}
		ast.Inspect(file.syntax, func(node ast.Node) bool {
			call, ok := node.(*ast.CallExpr)
			if !ok {
				return true
			}
			if key := fieldKey(call); taken[key] {
				t.Errorf("%s: every line of the log has a key %q already", file.positions.Position(call.Pos()), key)
			}
			keys := map[string]bool{}
			for _, argument := range call.Args {
				key := fieldKey(argument)
				if key == "" {
					continue
				}
				checked++
				if keys[key] {
					t.Errorf("%s: the line has the key %q twice", file.positions.Position(argument.Pos()), key)
				}
				keys[key] = true
			}
			return true
		})
	}
	require.Greater(t, checked, 100)
}

// fieldKey returns the key of a zap field that is made in place, such as zap.String("key", value).
func fieldKey(node ast.Expr) string {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return ""
	}
	made, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	if from, ok := made.X.(*ast.Ident); !ok || from.Name != "zap" {
		return ""
	}
	if made.Sel.Name == "Error" {
		return "error"
	}
	if len(call.Args) < 2 {
		return ""
	}
	literal, ok := call.Args[0].(*ast.BasicLit)
	if !ok || literal.Kind != token.STRING {
		return ""
	}
	key, err := strconv.Unquote(literal.Value)
	if err != nil {
		return ""
	}
	return key
}
