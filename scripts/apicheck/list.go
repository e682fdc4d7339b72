package main

import (
	"fmt"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// nextList is the file in the api directory that lists the unreleased names.
const nextList = "next.txt"

// additions returns the API lines of the module in dir whose names are not in any release's list. lists is the
// directory that holds those lists.
func additions(dir, lists string) ([]string, error) {
	files, err := os.ReadDir(lists)
	if err != nil {
		return nil, err
	}
	released := map[string]bool{}
	for _, f := range files {
		if f.Name() == nextList || filepath.Ext(f.Name()) != ".txt" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(lists, f.Name()))
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			released[nameIn(line)] = true
		}
	}
	_, api, err := load(dir)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(list(api), func(line string) bool { return released[nameIn(line)] }), nil
}

// nameIn returns the name at the start of a line. The rest of a released line may change when a type moves, so
// checking it is left to the function compare.
func nameIn(line string) string {
	name, _, _ := strings.Cut(line, " ")
	return name
}

// list returns a sorted line for each name, field and method that a program can use through the packages.
func list(api []*types.Package) []string {
	l := &lister{listed: map[*types.TypeName]bool{}}
	for _, p := range api {
		for _, name := range p.Scope().Names() {
			if o := p.Scope().Lookup(name); o.Exported() {
				l.object(p.Path()+"."+name, o)
			}
		}
	}
	for i := 0; i < len(l.reached); i++ { // members appends to the slice
		if o := l.reached[i]; !l.listed[o] {
			l.listed[o] = true
			l.members("("+o.Pkg().Name()+"."+o.Name()+")", o.Type())
		}
	}
	slices.Sort(l.lines)
	return slices.Compact(l.lines)
}

// A lister collects the lines of an API.
type lister struct {
	lines   []string
	reached []*types.TypeName        // hidden types that the lines mention
	listed  map[*types.TypeName]bool // types whose members are already listed
}

func (l *lister) object(name string, o types.Object) {
	switch o := o.(type) {
	case *types.Const:
		l.add(name, "const ", o.Type())
	case *types.Var:
		l.add(name, "var ", o.Type())
	case *types.Func:
		l.add(name, "", o.Type())
	case *types.TypeName:
		t := types.Unalias(o.Type())
		if n, ok := t.(*types.Named); ok && (!o.IsAlias() || isHidden(n.Obj())) {
			l.listed[n.Obj()] = true
			l.members(name, t)
		} else {
			l.add(name, "type = ", t)
		}
	}
}

// members adds a defined type, with its exported fields and methods.
func (l *lister) members(name string, t types.Type) {
	methods := types.NewMethodSet(types.NewPointer(t))
	switch t.Underlying().(type) {
	case *types.Struct:
		l.lines = append(l.lines, name+" type struct")
		for _, f := range usableFields(t) {
			l.add(name+"."+f.Name(), "field ", f.Type())
		}
	case *types.Interface:
		l.lines = append(l.lines, name+" type interface")
		methods = types.NewMethodSet(t)
	default:
		l.add(name, "type ", t.Underlying())
	}
	// Every protobuf message has the same generated methods, and a getter for each field.
	if methods.Lookup(nil, "ProtoReflect") != nil {
		return
	}
	for m := range methods.Methods() {
		if m.Obj().Exported() {
			l.add(name+"."+m.Obj().Name(), "", m.Type())
		}
	}
}

// usableFields returns the exported fields of a struct, including those promoted from unexported embedded structs.
func usableFields(t types.Type) (all []*types.Var) {
	if p, ok := t.(*types.Pointer); ok {
		t = p.Elem()
	}
	if s, ok := t.Underlying().(*types.Struct); ok {
		for f := range s.Fields() {
			if f.Exported() {
				all = append(all, f)
			} else if f.Embedded() {
				all = append(all, usableFields(f.Type())...)
			}
		}
	}
	return all
}

func (l *lister) add(name, kind string, t types.Type) {
	l.lines = append(l.lines, fmt.Sprintf("%s %s%s", name, kind, types.TypeString(t, (*types.Package).Name)))
	l.reach(t)
}

// reach notes the hidden types that t mentions.
func (l *lister) reach(t types.Type) {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		if isHidden(t.Obj()) {
			l.reached = append(l.reached, t.Obj())
		}
		for arg := range t.TypeArgs().Types() {
			l.reach(arg)
		}
	case *types.Map:
		l.reach(t.Key())
		l.reach(t.Elem())
	case interface{ Elem() types.Type }: // a pointer, slice, array or channel
		l.reach(t.Elem())
	case *types.Signature:
		l.reach(t.Params())
		l.reach(t.Results())
	case *types.Tuple:
		for v := range t.Variables() {
			l.reach(v.Type())
		}
	case *types.Struct:
		for _, f := range usableFields(t) {
			l.reach(f.Type())
		}
	case *types.Interface:
		for m := range t.Methods() {
			l.reach(m.Type())
		}
	}
}
