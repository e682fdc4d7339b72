package reference

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestReferenceOfMetrics(t *testing.T) {
	page := "# Metrics\n\nA daemon serves `/metrics` at `http.listen`, and a mount with the option `metrics=HOST:PORT`. Both add the usual `go_` and `process_` metrics.\n" +
		"[monitoring.md](../admin/monitoring.md) says which deserve an alarm.\n\n" + Head("metric", "type", "labels", "meaning")
	for _, m := range declaredMetrics(t) {
		page += Row("`"+m.name+"`", m.kind, strings.Join(m.labels, ", "), m.help)
	}
	Check(t, "metrics.md", page)
}

type metric struct {
	name, kind, help string
	labels           []string
}

// declaredMetrics reads the sources, because a registry knows no metric's type before the metric has a value.
func declaredMetrics(t *testing.T) (all []metric) {
	declares := regexp.MustCompile(`"rfs_[a-z_]+",`)
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != "../.." && (d.Name()[0] == '.' || d.Name() == "testdata") {
			return filepath.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil || !strings.Contains(string(text), `client_golang/prometheus"`) {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, text, 0)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if m, ok := metricOf(node); ok {
				all = append(all, m)
			}
		}
		for _, name := range declares.FindAllString(string(text), -1) {
			if !slices.ContainsFunc(all, func(m metric) bool { return m.name == strings.Trim(name, `",`) }) {
				t.Errorf("%s: metricOf does not understand the declaration of %s", path, name)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

var constructor = regexp.MustCompile(`^New(Counter|Gauge|Histogram)(Vec)?$`)

// metricOf returns the metric that a node declares. The strings in both forms are name, help and labels:
//
//	{"rfs_name", "Help.", gauge, []string{"label"}}
//	prometheus.NewCounterVec(prometheus.CounterOpts{Name: "rfs_name", Help: "Help."}, []string{"label"})
func metricOf(node ast.Node) (m metric, ok bool) {
	var kind string
	switch n := node.(type) {
	case *ast.CompositeLit:
		if len(n.Elts) == 4 {
			if id, ok := n.Elts[2].(*ast.Ident); ok {
				kind = id.Name
			}
		}
	case *ast.CallExpr:
		if f, ok := n.Fun.(*ast.SelectorExpr); ok && constructor.MatchString(f.Sel.Name) {
			kind = strings.ToLower(constructor.FindStringSubmatch(f.Sel.Name)[1])
		}
	}
	if kind == "" {
		return m, false
	}
	var texts []string
	for n := range ast.Preorder(node) {
		if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
			text, _ := strconv.Unquote(lit.Value)
			texts = append(texts, text)
		}
	}
	if len(texts) < 2 || !strings.HasPrefix(texts[0], "rfs_") {
		return m, false
	}
	return metric{texts[0], kind, texts[1], texts[2:]}, true
}
