// Apicheck lists the exported Go API, and finds the changes that break programs written for an earlier release.
//
//	apicheck FOLDER         compare the module in the working directory with the earlier source in FOLDER
//	apicheck -new FOLDER    list the names of the module in FOLDER that no release's list in ./api has
//
// A type may move to another package if its old name remains as an alias. So each type of the old API is matched with
// the type that its name refers to now. A difference does not count as a break if a program can see it only through
// reflection, or through a type switch on two types that have been merged.
//
// A type is hidden if other modules cannot name it, because it is unexported or in an internal package. Programs can
// still use its fields and methods if a public name mentions it. So a hidden type may move or be renamed, but must keep
// those fields and methods. The lists show it in parentheses, as in (config.Client).Validate.
package main

import (
	"flag"
	"fmt"
	"go/constant"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	listNew := flag.Bool("new", false, "list the names that no release has")
	release := flag.String("release", "", "ignore the breaks that api/exceptions lists for this release")
	if flag.Parse(); flag.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: apicheck [-new | -release NUMBER] FOLDER")
		os.Exit(2)
	}
	var lines []string
	var err error
	if *listNew {
		lines, err = additions(flag.Arg(0), "api")
	} else if lines, err = compare(flag.Arg(0), "."); err == nil {
		lines, err = withoutExceptions(lines, "api/exceptions", *release)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(2)
	}
	for _, line := range lines {
		fmt.Println(line)
	}
	if len(lines) > 0 && !*listNew {
		os.Exit(1)
	}
}

// withoutExceptions removes the breaks that a file lists for the release.
func withoutExceptions(breaks []string, file, release string) ([]string, error) {
	text, err := os.ReadFile(file)
	known := strings.Split(string(text), "\n")
	return slices.DeleteFunc(breaks, func(b string) bool { return slices.Contains(known, release+" "+b) }), err
}

func compare(old, now string) ([]string, error) {
	_, api, err := load(old)
	if err != nil {
		return nil, err
	}
	all, _, err := load(now)
	if err != nil {
		return nil, err
	}
	c := &checker{now: all, became: map[*types.TypeName]*types.TypeName{}}
	for _, p := range api {
		for _, name := range p.Scope().Names() {
			if o := p.Scope().Lookup(name); o.Exported() {
				c.object(o)
			}
		}
	}
	slices.Sort(c.breaks)
	return slices.Compact(c.breaks), nil
}

// load returns all packages that the module in dir needs, by import path. api is the module's own packages that other
// modules can import.
func load(dir string) (all map[string]*types.Package, api []*types.Package, err error) {
	list := exec.Command("go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Name}} {{.Export}} {{with .Module}}{{.Main}}{{end}}", "./...")
	list.Dir, list.Stderr = dir, os.Stderr
	list.Env = append(list.Environ(), "CGO_ENABLED=0") // the result must not depend on a C compiler
	out, err := list.Output()
	if err != nil {
		return nil, nil, fmt.Errorf("%s: go list: %w", dir, err)
	}
	files := map[string]string{} // the compiler's export data file for each package
	var own []string
	for line := range strings.Lines(string(out)) {
		f := strings.Fields(line)
		if len(f) < 3 {
			continue // unsafe has no file
		}
		files[f[0]] = f[2]
		if len(f) == 4 && f[3] == "true" && f[1] != "main" && !isInternal(f[0]) {
			own = append(own, f[0])
		}
	}
	imp := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(files[path]) })
	all = map[string]*types.Package{}
	for path := range files {
		if all[path], err = imp.Import(path); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", dir, err)
		}
	}
	for _, path := range own {
		api = append(api, all[path])
	}
	return all, api, nil
}

func isInternal(path string) bool { return slices.Contains(strings.Split(path, "/"), "internal") }

// isHidden reports whether other modules cannot name a type.
func isHidden(o *types.TypeName) bool {
	return o.Pkg() != nil && (!o.Exported() || isInternal(o.Pkg().Path()))
}

// A checker compares an old API with today's packages.
type checker struct {
	now    map[string]*types.Package
	became map[*types.TypeName]*types.TypeName // for each old type that has been compared, today's type
	breaks []string
}

func (c *checker) bad(o types.Object, format string, args ...any) {
	c.breaks = append(c.breaks, fmt.Sprintf("%s.%s: %s", o.Pkg().Path(), o.Name(), fmt.Sprintf(format, args...)))
}

func (c *checker) lookup(o types.Object) types.Object {
	if p := c.now[o.Pkg().Path()]; p != nil {
		return p.Scope().Lookup(o.Name())
	}
	return nil
}

func (c *checker) object(o types.Object) {
	n := c.lookup(o)
	if n == nil {
		c.bad(o, "removed")
		return
	}
	switch o := o.(type) {
	case *types.Const:
		stays := token.EQL
		if o.Pkg().Name() == "placement" && o.Name() == "Newest" { // Newest may grow with each release
			stays = token.LEQ
		}
		if n, ok := n.(*types.Const); !ok || !c.fits(o.Type(), n.Type()) || !constant.Compare(o.Val(), stays, n.Val()) {
			c.bad(o, "changed from %v", o.Val())
		}
	case *types.Var:
		if n, ok := n.(*types.Var); !ok || !c.fits(o.Type(), n.Type()) {
			c.bad(o, "changed from %v", o.Type())
		}
	case *types.Func:
		if n, ok := n.(*types.Func); !ok || !c.fits(o.Type(), n.Type()) {
			c.bad(o, "changed from %v to %v", o.Type(), n)
		}
	case *types.TypeName:
		if n, ok := n.(*types.TypeName); !ok {
			c.bad(o, "is no type any more")
		} else if o.IsAlias() {
			if !c.fits(o.Type(), n.Type()) {
				c.bad(o, "changed from %v to %v", types.Unalias(o.Type()), types.Unalias(n.Type()))
			}
		} else {
			c.declaration(o, n)
		}
	}
}

// declaration compares the old and the new declaration of a defined type. Additions are allowed, and removals are
// breaks.
func (c *checker) declaration(o, n *types.TypeName) {
	if c.became[o] != nil {
		return
	}
	c.became[o] = n
	ot, nt := o.Type(), types.Unalias(n.Type())
	if types.Comparable(ot) && !types.Comparable(nt) {
		c.bad(o, "is not comparable any more")
	}
	switch ou := ot.Underlying().(type) {
	case *types.Struct:
		nu, ok := nt.Underlying().(*types.Struct)
		if !ok {
			c.bad(o, "is no struct any more")
			return
		}
		fields := map[string]*types.Var{}
		for f := range nu.Fields() {
			fields[f.Name()] = f
		}
		for f := range ou.Fields() {
			if nf := fields[f.Name()]; f.Exported() && (nf == nil || nf.Embedded() != f.Embedded() || !c.fits(f.Type(), nf.Type())) {
				c.bad(o, "field %s removed or changed from %v", f.Name(), f.Type())
			}
		}
	case *types.Interface:
		if !c.fits(ou, nt.Underlying()) {
			c.bad(o, "interface changed")
		}
		return
	default:
		if !c.fits(ou, nt.Underlying()) {
			c.bad(o, "changed from %v to %v", ou, nt.Underlying())
		}
	}
	c.methods(o, ot, nt)
	c.methods(o, types.NewPointer(ot), types.NewPointer(nt))
}

func (c *checker) methods(o *types.TypeName, ot, nt types.Type) {
	now := types.NewMethodSet(nt)
	for m := range types.NewMethodSet(ot).Methods() {
		if nm := now.Lookup(m.Obj().Pkg(), m.Obj().Name()); m.Obj().Exported() && (nm == nil || !c.fits(m.Type(), nm.Type())) {
			c.bad(o, "method %s removed or changed from %v", m.Obj().Name(), m.Type())
		}
	}
}

// fits reports whether source code that referred to the type old would now get the type new.
func (c *checker) fits(old, new types.Type) bool {
	old, new = types.Unalias(old), types.Unalias(new)
	switch o := old.(type) {
	case *types.Basic:
		return types.Identical(o, new)
	case *types.Pointer:
		n, ok := new.(*types.Pointer)
		return ok && c.fits(o.Elem(), n.Elem())
	case *types.Slice:
		n, ok := new.(*types.Slice)
		return ok && c.fits(o.Elem(), n.Elem())
	case *types.Array:
		n, ok := new.(*types.Array)
		return ok && o.Len() == n.Len() && c.fits(o.Elem(), n.Elem())
	case *types.Chan:
		n, ok := new.(*types.Chan)
		return ok && o.Dir() == n.Dir() && c.fits(o.Elem(), n.Elem())
	case *types.Map:
		n, ok := new.(*types.Map)
		return ok && c.fits(o.Key(), n.Key()) && c.fits(o.Elem(), n.Elem())
	case *types.TypeParam:
		n, ok := new.(*types.TypeParam)
		return ok && o.Index() == n.Index()
	case *types.Signature:
		n, ok := new.(*types.Signature)
		return ok && o.Variadic() == n.Variadic() && o.TypeParams().Len() == n.TypeParams().Len() &&
			c.tuple(o.Params(), n.Params()) && c.tuple(o.Results(), n.Results())
	case *types.Struct:
		n, ok := new.(*types.Struct)
		if !ok || o.NumFields() != n.NumFields() {
			return false
		}
		for i := range o.NumFields() {
			of, nf := o.Field(i), n.Field(i)
			if of.Name() != nf.Name() || of.Embedded() != nf.Embedded() || o.Tag(i) != n.Tag(i) || !c.fits(of.Type(), nf.Type()) {
				return false
			}
		}
		return true
	case *types.Interface:
		n, ok := new.(*types.Interface)
		if !ok || o.NumMethods() != n.NumMethods() || o.NumEmbeddeds() > 0 && o.NumMethods() == 0 && o.String() != n.String() {
			return false
		}
		for i := range o.NumMethods() { // sorted by name
			if om, nm := o.Method(i), n.Method(i); om.Name() != nm.Name() || !c.fits(om.Type(), nm.Type()) {
				return false
			}
		}
		return true
	case *types.Named:
		return c.named(o, new)
	}
	return false
}

// named reports whether the name of an old type stands for the type new.
func (c *checker) named(o *types.Named, new types.Type) bool {
	n, ok := new.(*types.Named)
	if !ok || o.TypeArgs().Len() != n.TypeArgs().Len() {
		return false
	}
	for i := range o.TypeArgs().Len() {
		if !c.fits(o.TypeArgs().At(i), n.TypeArgs().At(i)) {
			return false
		}
	}
	if o.Obj().Pkg() == nil { // error, comparable
		return o.Obj().Name() == n.Obj().Name()
	}
	if isHidden(o.Obj()) {
		// All uses must lead to the same new type, because a program may pass a value from one to another.
		c.declaration(o.Obj(), n.Obj())
		return c.became[o.Obj()] == n.Obj()
	}
	now := c.lookup(o.Obj())
	if now == nil { // its package is not needed any more
		return o.Obj().Name() == n.Obj().Name() && n.Obj().Pkg() != nil && o.Obj().Pkg().Path() == n.Obj().Pkg().Path()
	}
	t, ok := types.Unalias(now.Type()).(*types.Named)
	return ok && t.Obj() == n.Obj()
}

func (c *checker) tuple(o, n *types.Tuple) bool {
	if o.Len() != n.Len() {
		return false
	}
	for i := range o.Len() {
		if !c.fits(o.At(i).Type(), n.At(i).Type()) {
			return false
		}
	}
	return true
}
