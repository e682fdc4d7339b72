package archtest

import (
	"fmt"
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const (
	walksPage      = "docs/internals/walks.md"
	grantsPage     = "docs/internals/grants.md"
	drawingHeading = "## The way of a write"
)

// TestWalksExist looks up each step of the walks through the code. Whoever renames or moves a function corrects the
// list.
func TestWalksExist(t *testing.T) {
	declared := declarations(t)
	for _, page := range []string{walksPage, grantsPage} {
		steps := regexp.MustCompile(`(?m)^\d+\. .*`).FindAllString(readPage(t, page), -1)
		if len(steps) == 0 {
			t.Errorf("%s has no steps to look up", page)
		}
		for _, step := range steps {
			if problem := checkStep(declared, step); problem != "" {
				t.Errorf("%s: %s", page, problem)
			}
		}
	}
}

var stepForm = regexp.MustCompile("^\\d+\\. `(\\S+\\.go): ([\\w.]+)` \\S")

// checkStep returns what is wrong with a line of a walk, or "".
func checkStep(declared map[string][]string, line string) string {
	m := stepForm.FindStringSubmatch(line)
	if m == nil {
		return fmt.Sprintf("want \"1. `folder/file.go: function` what it does\", have %q", strings.TrimSpace(line))
	}
	file, name := m[1], m[2]
	if slices.Contains(declared[name], file) {
		return ""
	}
	where := "no function has that name any more"
	if files := declared[name]; len(files) > 0 {
		where = "functions of that name are in " + strings.Join(files, ", ")
	}
	return fmt.Sprintf("%s has no function %s: %s. Whoever renames or moves a function corrects this list", file, name, where)
}

// TestDrawingNamesExist looks up each Type.method in the drawing of a write.
func TestDrawingNamesExist(t *testing.T) {
	declared := declarations(t)
	parts := strings.Split(section(t, drawingHeading), "```")
	if len(parts) < 3 {
		t.Fatalf("docs/design.md, %q has no drawing", drawingHeading)
	}
	names := regexp.MustCompile(`\b[A-Za-z]+\.[A-Za-z]+\b`).FindAllString(parts[1], -1)
	if len(names) == 0 {
		t.Errorf("docs/design.md, %q: the drawing has no names to look up", drawingHeading)
	}
	for _, name := range names {
		if len(declared[name]) == 0 {
			t.Errorf("docs/design.md, %q: the drawing names %s, which is not in the code: whoever renames a method corrects the drawing", drawingHeading, name)
		}
	}
}

// readPage returns the text of a page, whose path begins at the root of the checkout.
func readPage(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repoRoot(t), path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// section returns the part of docs/design.md under a heading.
func section(t *testing.T, heading string) string {
	t.Helper()
	_, after, ok := strings.Cut(readPage(t, "docs/design.md"), "\n"+heading+"\n")
	if !ok {
		t.Fatalf("docs/design.md has no heading %q", heading)
	}
	part, _, _ := strings.Cut(after, "\n## ")
	return part
}

// declarations returns the files that declare each function and method: by "function", and by "Type.method", also of
// interfaces.
func declarations(t *testing.T) map[string][]string {
	t.Helper()
	declared := map[string][]string{}
	for _, files := range sources(t) {
		for _, f := range files {
			add := func(names ...string) {
				for _, name := range names {
					declared[name] = append(declared[name], filepath.ToSlash(f.path))
				}
			}
			for _, d := range f.ast.Decls {
				switch d := d.(type) {
				case *ast.FuncDecl:
					if add(d.Name.Name); d.Recv != nil {
						add(receiver(d.Recv.List[0].Type) + "." + d.Name.Name)
					}
				case *ast.GenDecl:
					for _, spec := range d.Specs {
						s, isType := spec.(*ast.TypeSpec)
						if !isType {
							continue
						}
						if i, ok := s.Type.(*ast.InterfaceType); ok {
							for _, m := range i.Methods.List {
								for _, name := range m.Names {
									add(s.Name.Name + "." + name.Name)
								}
							}
						}
					}
				}
			}
		}
	}
	return declared
}

// receiver returns the name of a method's type, without its pointer and type parameters.
func receiver(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return receiver(e.X)
	case *ast.IndexExpr:
		return receiver(e.X)
	case *ast.IndexListExpr:
		return receiver(e.X)
	case *ast.Ident:
		return e.Name
	}
	return ""
}

// TestWalkRules tests the test.
func TestWalkRules(t *testing.T) {
	declared := map[string][]string{"launch": {"client/write.go"}, "inode.launch": {"client/write.go"}}
	for line, want := range map[string]string{
		"1. `client/write.go: launch` begins the write.":       "",
		"2. `client/write.go: inode.launch` begins the write.": "",
		"3. `client/version.go: launch` begins the write.":     "functions of that name are in client/write.go",
		"4. `client/write.go: start` begins the write.":        "no function has that name any more",
		"5. `client/write.go` begins the write.":               "want \"1. ",
		"6. `client/write.go: launch`":                         "want \"1. ",
	} {
		if got := checkStep(declared, line); got != want && (want == "" || !strings.Contains(got, want)) {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
}
