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

// uses collects the lines of Go that use each exported name of one package. A line that several
// releases share is stored once.
type uses struct {
	pkg string
	// names holds the local names of imported packages, by import path.
	names map[string]string
	lines map[string][]string
}

func newUses(pkg string) *uses {
	return &uses{pkg: pkg, names: map[string]string{}, lines: map[string][]string{}}
}

// add records a line that uses an exported name, unless it is a duplicate or an exception covers
// the name.
func (u *uses) add(exempt *exceptions, name, what, line string, args ...any) {
	if exempt.allows("go", strings.TrimSpace(strings.TrimPrefix(u.pkg, module+"/")+"."+name+" "+what)) {
		return
	}
	if line = fmt.Sprintf(line, args...); !slices.Contains(u.lines[name], line) {
		u.lines[name] = append(u.lines[name], line)
	}
}

// qualify returns the unique name under which the generated file imports a package.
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

// typeString formats a type as Go source. It omits parameter names, because they may change.
func (u *uses) typeString(t types.Type) string {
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

// addPackage adds uses of everything that a package exports.
func (u *uses) addPackage(exempt *exceptions, p *types.Package) {
	scope := p.Scope()
	for _, name := range scope.Names() {
		object := scope.Lookup(name)
		if !object.Exported() {
			continue
		}
		full := u.qualify(p) + "." + name
		switch object := object.(type) {
		case *types.Const:
			if basic, ok := object.Type().(*types.Basic); ok && basic.Info()&types.IsUntyped != 0 || !nameable(object.Type()) {
				u.add(exempt, name, "", "const _ = %s", full)
			} else {
				u.add(exempt, name, "", "const _ %s = %s", u.typeString(object.Type()), full)
			}
		case *types.Var:
			u.add(exempt, name, "", "var _ %s = &%s", u.pointer(object.Type()), full)
		case *types.Func:
			u.function(exempt, name, full, object.Signature())
		case *types.TypeName:
			u.typeName(exempt, name, full, object)
		}
	}
}

// pointer returns the source for a pointer to t, or "" if an external program cannot name t.
func (u *uses) pointer(t types.Type) string {
	if !nameable(t) {
		return ""
	}
	return "*" + u.typeString(t)
}

func (u *uses) function(exempt *exceptions, name, full string, signature *types.Signature) {
	switch parameters := signature.TypeParams(); {
	case !nameable(signature):
		u.add(exempt, name, "", "var _ = %s", full)
	case parameters.Len() > 0:
		var declared, given []string
		for parameter := range parameters.TypeParams() {
			declared = append(declared, parameter.String()+" "+u.typeString(parameter.Constraint()))
			given = append(given, parameter.String())
		}
		u.add(exempt, name, "", "func _[%s]() { var _ %s = %s[%s] }", strings.Join(declared, ", "), u.typeString(signature), full, strings.Join(given, ", "))
	default:
		u.add(exempt, name, "", "var _ %s = %s", u.typeString(signature), full)
	}
}

func (u *uses) typeName(exempt *exceptions, name, full string, object *types.TypeName) {
	t := object.Type()
	if generic, ok := t.(*types.Named); ok && generic.TypeParams().Len() > 0 {
		// Instantiate with string. If that violates a constraint, the generated code fails to
		// compile.
		t, _ = types.Instantiate(nil, generic, slices.Repeat([]types.Type{types.Typ[types.String]}, generic.TypeParams().Len()), false)
		full = u.typeString(t)
	}
	u.add(exempt, name, "", "type _ = %s", full)
	switch under := t.Underlying().(type) {
	case *types.Interface:
		u.iface(exempt, name, full, under)
		return
	case *types.Struct:
		for field := range under.Fields() {
			if field.Exported() {
				u.add(exempt, name, field.Name(), "var _ %s = &new(%s).%s", u.pointer(field.Type()), full, field.Name())
			}
		}
		if types.Comparable(t) {
			u.add(exempt, name, "compared", "var _ = *new(%[1]s) == *new(%[1]s)", full)
		}
	default:
		if nameable(under) {
			u.add(exempt, name, "", "var _ = (*%s)(new(%s))", u.typeString(under), full)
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
		if !nameable(signature) {
			u.add(exempt, name, method.Name(), "var _ = %s.%s", receiver, method.Name())
			continue
		}
		u.add(exempt, name, method.Name(), "var _ interface { %s%s } = new(%s)", method.Name(), strings.TrimPrefix(u.typeString(signature), "func"), full)
		if receiver == full {
			u.add(exempt, name, method.Name(), "var _ = %s.%s", receiver, method.Name())
		}
	}
}

// iface adds both uses of an interface: an external program may call its methods, and may implement
// it with its own type.
func (u *uses) iface(exempt *exceptions, name, full string, under *types.Interface) {
	if !nameable(under) {
		for method := range under.Methods() {
			if method.Exported() {
				u.add(exempt, name, method.Name(), "var _ = %s.%s", full, method.Name())
			}
		}
		return
	}
	u.add(exempt, name, "called", "var _ %s = %s(nil)", u.typeString(under), full)
	u.add(exempt, name, "implemented", "var _ %s = %s(nil)", full, u.typeString(under))
}

// nameable reports whether an external program can write the type in its source.
func nameable(t types.Type) bool {
	can := func(name *types.TypeName, arguments *types.TypeList) bool {
		p := name.Pkg()
		if p != nil && (!name.Exported() || slices.Contains(strings.Split(p.Path(), "/"), "internal")) {
			return false
		}
		for argument := range arguments.Types() {
			if !nameable(argument) {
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
		if m, ok := t.(*types.Map); ok && !nameable(m.Key()) {
			return false
		}
		return nameable(t.Elem())
	case *types.Struct:
		for field := range t.Fields() {
			if !field.Exported() || !nameable(field.Type()) {
				return false
			}
		}
	case *types.Signature:
		for _, tuple := range []*types.Tuple{t.Params(), t.Results()} {
			for variable := range tuple.Variables() {
				if !nameable(variable.Type()) {
					return false
				}
			}
		}
	case *types.Interface:
		for method := range t.Methods() {
			if !method.Exported() || !nameable(method.Signature()) {
				return false
			}
		}
	}
	return true
}

// file returns the generated Go file with all uses.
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
			lines = "func _[_ any]() {\n" + lines + "\n}" // generic, so it is checked but not compiled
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

// fileName returns the name of the generated file for the package.
func (u *uses) fileName() string {
	return cmp.Or(strings.ReplaceAll(strings.TrimPrefix(strings.TrimPrefix(u.pkg, module), "/"), "/", "_"), path.Base(module)) + ".go"
}
