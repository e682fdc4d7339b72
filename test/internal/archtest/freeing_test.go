package archtest

import (
	"go/ast"
	"go/types"
	"regexp"
	"strings"
	"testing"
)

// The daemon frees stored bytes only through reclaim.Reclaimer.Free. The test has no types, so it suspects each call
// with the name and the number of arguments of a store's freeing method.
func TestOnlyReclaimFrees(t *testing.T) {
	frees := map[string]int{
		"Abort": 3, "Drop": 3, "DropShard": 1, "Trim": 3, "Delete": 1, "Release": 1, "ReleaseExcept": 2,
	}
	daemon, noStore := regexp.MustCompile(`^rfs/(server|node)(/|$)`), regexp.MustCompile(`\.Quarantine$`)
	allowed := 0
	for pkg, files := range sources(t) {
		if !daemon.MatchString(pkg) {
			continue
		}
		for _, f := range files {
			for n := range ast.Preorder(f.ast) {
				call, ok := n.(*ast.CallExpr)
				if !ok || len(call.Args) == 0 {
					continue
				}
				method, ok := call.Fun.(*ast.SelectorExpr)
				if !ok || frees[method.Sel.Name] != len(call.Args) {
					continue
				}
				if on := types.ExprString(method.X); on == "chore" || noStore.MatchString(on) {
					continue
				}
				if strings.HasSuffix(f.path, "reclaim/reclaim.go") {
					allowed++
				} else {
					t.Errorf("%s calls %s: pass a reclaim.Claim to Free", f.path, types.ExprString(method))
				}
			}
		}
	}
	if allowed != 5 {
		t.Errorf("package reclaim frees at %d places, want 5: update this test and docs/internals/freeing.md", allowed)
	}
}
