package promised

import (
	"cmp"
	"fmt"
	"go/format"
	"go/types"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// uses collects how programs use one package: lines of Go for each exported name, of which several
// releases may have the same.
type uses struct {
	pkg string
	// names are those of imported packages, by path.
	names map[string]string
	lines map[string][]string
}

func newUses(pkg string) *uses {
	return &uses{pkg: pkg, names: map[string]string{}, lines: map[string][]string{}}
}

// add notes a use of an exported name, unless it is there or an exception.
func (u *uses) add(spared *exceptions, name, what, line string, args ...any) {
	if spared.spare("go", strings.TrimSpace(strings.TrimPrefix(u.pkg, module+"/")+"."+name+" "+what)) {
		return
	}
	if line = fmt.Sprintf(line, args...); !slices.Contains(u.lines[name], line) {
		u.lines[name] = append(u.lines[name], line)
	}
}

// qualify names a package as the file that is written imports it.
func (u *uses) qualify(p *types.Package) string {
	if name := u.names[p.Path()]; name != "" {
		return name
	}
	taken := slices.Collect(maps.Values(u.names))
	name := p.Name()
	for n := 2; slices.Contains(taken, name); n++ {
		name = fmt.Sprint(p.Name(), n)
	}
	u.names[p.Path()] = name
	return name
}

// text writes a type down. Names of parameters may change, so it leaves them out.
func (u *uses) text(t types.Type) string {
	switch nameless := t.(type) {
	case *types.Signature:
		t = withoutNames(nameless)
	case *types.Interface:
		var methods []*types.Func
		for method := range nameless.Methods() {
			methods = append(methods, types.NewFunc(0, method.Pkg(), method.Name(), withoutNames(method.Signature())))
		}
		if len(methods) > 0 {
			t = types.NewInterfaceType(methods, nil).Complete()
		}
	}
	return types.TypeString(t, u.qualify)
}

func withoutNames(signature *types.Signature) *types.Signature {
	bare := func(tuple *types.Tuple) *types.Tuple {
		var all []*types.Var
		for variable := range tuple.Variables() {
			all = append(all, types.NewParam(0, variable.Pkg(), "", variable.Type()))
		}
		return types.NewTuple(all...)
	}
	return types.NewSignatureType(nil, nil, nil, bare(signature.Params()), bare(signature.Results()), signature.Variadic())
}

// pack adds all that a package exports.
func (u *uses) pack(spared *exceptions, p *types.Package) {
	scope := p.Scope()
	for _, name := range scope.Names() {
		object := scope.Lookup(name)
		if !object.Exported() {
			continue
		}
		full := u.qualify(p) + "." + name
		switch object := object.(type) {
		case *types.Const:
			if basic, ok := object.Type().(*types.Basic); ok && basic.Info()&types.IsUntyped != 0 || !sayable(object.Type()) {
				u.add(spared, name, "", "const _ = %s", full)
			} else {
				u.add(spared, name, "", "const _ %s = %s", u.text(object.Type()), full)
			}
		case *types.Var:
			u.add(spared, name, "", "var _ %s = &%s", u.pointer(object.Type()), full)
		case *types.Func:
			u.function(spared, name, full, object.Signature())
		case *types.TypeName:
			u.typeName(spared, name, full, object)
		}
	}
}

// pointer is the type of a pointer to a value, as far as a program can write it.
func (u *uses) pointer(t types.Type) string {
	if !sayable(t) {
		return ""
	}
	return "*" + u.text(t)
}

func (u *uses) function(spared *exceptions, name, full string, signature *types.Signature) {
	switch parameters := signature.TypeParams(); {
	case !sayable(signature):
		u.add(spared, name, "", "var _ = %s", full)
	case parameters.Len() > 0:
		var declared, given []string
		for parameter := range parameters.TypeParams() {
			declared = append(declared, parameter.String()+" "+u.text(parameter.Constraint()))
			given = append(given, parameter.String())
		}
		u.add(spared, name, "", "func _[%s]() { var _ %s = %s[%s] }", strings.Join(declared, ", "), u.text(signature), full, strings.Join(given, ", "))
	default:
		u.add(spared, name, "", "var _ %s = %s", u.text(signature), full)
	}
}

func (u *uses) typeName(spared *exceptions, name, full string, object *types.TypeName) {
	t := object.Type()
	if generic, ok := t.(*types.Named); ok && generic.TypeParams().Len() > 0 {
		// Where string does not fit, the compiler says so.
		t, _ = types.Instantiate(nil, generic, slices.Repeat([]types.Type{types.Typ[types.String]}, generic.TypeParams().Len()), false)
		full = u.text(t)
	}
	u.add(spared, name, "", "type _ = %s", full)
	switch under := t.Underlying().(type) {
	case *types.Interface:
		u.iface(spared, name, full, under)
		return
	case *types.Struct:
		for field := range under.Fields() {
			if field.Exported() {
				u.add(spared, name, field.Name(), "var _ %s = &new(%s).%s", u.pointer(field.Type()), full, field.Name())
			}
		}
		if types.Comparable(t) {
			u.add(spared, name, "compared", "var _ = *new(%[1]s) == *new(%[1]s)", full)
		}
	default:
		if sayable(under) {
			u.add(spared, name, "", "var _ = (*%s)(new(%s))", u.text(under), full)
		}
	}
	own := types.NewMethodSet(t)
	for selection := range types.NewMethodSet(types.NewPointer(t)).Methods() {
		method := selection.Obj().(*types.Func)
		if !method.Exported() || method.Pkg() == nil || !ours(method.Pkg().Path()) {
			continue
		}
		receiver := full
		if own.Lookup(method.Pkg(), method.Name()) == nil {
			receiver = "(*" + full + ")"
		}
		signature := method.Signature()
		if !sayable(signature) {
			u.add(spared, name, method.Name(), "var _ = %s.%s", receiver, method.Name())
			continue
		}
		u.add(spared, name, method.Name(), "var _ interface { %s%s } = new(%s)", method.Name(), strings.TrimPrefix(u.text(signature), "func"), full)
		if receiver == full {
			u.add(spared, name, method.Name(), "var _ = %s.%s", receiver, method.Name())
		}
	}
}

// iface adds both uses of an interface: a program calls its methods, and has a type of its own that
// implements them.
func (u *uses) iface(spared *exceptions, name, full string, under *types.Interface) {
	if !sayable(under) {
		for method := range under.Methods() {
			if method.Exported() {
				u.add(spared, name, method.Name(), "var _ = %s.%s", full, method.Name())
			}
		}
		return
	}
	u.add(spared, name, "called", "var _ %s = %s(nil)", u.text(under), full)
	u.add(spared, name, "implemented", "var _ %s = %s(nil)", full, u.text(under))
}

// sayable says whether a program outside can write a type down.
func sayable(t types.Type) bool {
	can := func(name *types.TypeName, arguments *types.TypeList) bool {
		p := name.Pkg()
		if p != nil && (!name.Exported() || slices.Contains(strings.Split(p.Path(), "/"), "internal")) {
			return false
		}
		for argument := range arguments.Types() {
			if !sayable(argument) {
				return false
			}
		}
		return true
	}
	switch t := t.(type) {
	case *types.Alias:
		return can(t.Obj(), t.TypeArgs())
	case *types.Named:
		return can(t.Obj(), t.TypeArgs())
	case *types.Basic:
		return t.Kind() != types.Invalid
	case interface{ Elem() types.Type }: // arrays, slices, pointers, channels and maps
		if m, ok := t.(*types.Map); ok && !sayable(m.Key()) {
			return false
		}
		return sayable(t.Elem())
	case *types.Struct:
		for field := range t.Fields() {
			if !field.Exported() || !sayable(field.Type()) {
				return false
			}
		}
	case *types.Signature:
		for _, tuple := range []*types.Tuple{t.Params(), t.Results()} {
			for variable := range tuple.Variables() {
				if !sayable(variable.Type()) {
					return false
				}
			}
		}
	case *types.Interface:
		for method := range t.Methods() {
			if !method.Exported() || !sayable(method.Signature()) {
				return false
			}
		}
	}
	return true
}

// file writes the uses as Go.
func (u *uses) file(t *testing.T) []byte {
	t.Helper()
	var text strings.Builder
	text.WriteString("// Code generated by make promised from released commits. DO NOT EDIT.\n\n")
	text.WriteString("// What does not compile here is lost to programs that use it: see docs/promises.md.\n\n")
	text.WriteString("package programs\n\nimport (\n")
	var body strings.Builder
	for _, name := range slices.Sorted(maps.Keys(u.lines)) {
		lines := strings.Join(u.lines[name], "\n")
		if !strings.HasPrefix(lines, "func _[") {
			lines = "func _[_ any]() {\n" + lines + "\n}" // with a parameter of a type, it is checked but not compiled
		}
		fmt.Fprintf(&body, "\n// %s\n%s\n", name, lines)
	}
	for _, name := range slices.Sorted(maps.Keys(u.names)) {
		if strings.Contains(body.String(), u.names[name]+".") {
			fmt.Fprintf(&text, "%s %q\n", u.names[name], name)
		}
	}
	text.WriteString(")\n" + body.String())
	source, err := format.Source([]byte(text.String()))
	require.NoError(t, err, "%s", text.String())
	return source
}

// fileName is where the uses of a package stand.
func (u *uses) fileName() string {
	return cmp.Or(strings.ReplaceAll(strings.TrimPrefix(strings.TrimPrefix(u.pkg, module), "/"), "/", "_"), path.Base(module)) + ".go"
}
