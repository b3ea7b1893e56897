package core_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

const module = "github.com/blixard/blixard/"

// allowedImports lists the packages of this module that each package may import. Every package needs
// an entry.
var allowedImports = map[string][]string{
	"proto/blixard/log/v1": {}, "proto/blixard/log/v1/logv1connect": {"proto/blixard/log/v1"},
	"proto/blixard/v1": {}, "proto/blixard/v1/blixardv1connect": {"proto/blixard/v1"},
	"proto/protoc-gen-go-wire": {}, "proto/protoc-gen-clients": {},
	// Pure.
	"core/hypervisor": {"proto/blixard/log/v1"},
	"core/schedule":   {"core/text"},
	"core/diskimage":  {},
	"core/text":       {"proto/blixard/log/v1"}, "core/text/texttest": {"core/text", "proto/blixard/log/v1"},
	"core/vmspec":  {"core/hypervisor", "core/schedule", "core/text", "proto/blixard/log/v1"},
	"core/cluster": {"core/hypervisor", "core/schedule", "core/text", "core/vmspec", "proto/blixard/log/v1"},
	"vmm/shim":     {},
	"vmm":          {"vmm/shim", "proto/blixard/log/v1"},
	"core":         {"core/cluster", "core/schedule", "core/text", "vmm", "vmm/shim", "proto/blixard/log/v1"},
	// The simulated world, and the disk's contract.
	"core/disktest":         {"core"},
	"core/hosttest":         {"core", "vmm", "vmm/shim", "proto/blixard/log/v1"},
	"sim/mutant":            {},
	"sim":                   {"sim/mutant", "core", "core/cluster", "core/disktest", "core/hosttest", "core/hypervisor", "core/text", "core/text/texttest", "core/vmspec", "vmm", "vmm/shim", "proto/blixard/log/v1"},
	"sim/mutants/unplant":   {},
	"sim/mutants/generated": {"sim"},
	"sim/mutants":           {"sim/mutant", "core", "core/cluster", "sim", "vmm", "vmm/shim", "proto/blixard/log/v1"},
	// The real world.
	"core/bolt":             {"core"},
	"vmm/guest":             {},
	"vmm/guest/agent":       {"vmm/guest/archive"},
	"vmm/guest/archive":     {},
	"vmm/guest/hostkernel":  {"core/vmspec", "vmm/guest"},
	"vmm/guest/boot":        {},
	"vmm/guest/marks":       {},
	"vmm/guest/tsc":         {},
	"vmm/guest/container":   {"vmm/guest/archive"},
	"vmm/oci/erofs":         {},
	"vmm/oci":               {"vmm/egress", "vmm/oci/erofs"},
	"vmm/egress":            {},
	"vmm/runner/*":          {"vmm/shim/*", "core", "vmm", "vmm/shim", "vmm/guest/*", "vmm/runner/*", "proto/blixard/log/v1"},
	"vmm/runner/nix":        {"vmm/egress", "nixflake", "proto/blixard/log/v1"},
	"vmm/runner":            {"core/vmspec", "vmm/oci/erofs", "vmm/shim/*", "core", "core/cluster", "core/diskimage", "core/hosttest", "core/hypervisor", "core/schedule", "vmm", "vmm/shim", "vmm/guest", "vmm/guest/*", "vmm/runner/*", "nixflake", "proto/blixard/log/v1"},
	"nixflake":              {"proto/blixard/log/v1"},
	"rpc/hostkey":           {},
	"rpc/mtls":              {},
	"rpc/socket":            {},
	"rpc/apierr":            {"proto/blixard/v1", "proto/blixard/log/v1"},
	"rpc/peer":              {"core", "rpc/mtls", "proto/blixard/log/v1"},
	"rpc/client":            {"proto/blixard/v1", "proto/blixard/v1/blixardv1connect", "rpc/mtls"},
	"rpc/client/controller": {"rpc/mtls", "rpc/client", "proto/blixard/v1"},
	"rpc/resource":          {"core/hypervisor", "core/text", "core/cluster", "core/vmspec", "proto/blixard/log/v1", "proto/blixard/v1"},
	"rpc":                   {"rpc/hostkey", "vmm/oci", "vmm/guest/agent", "vmm/guest/hostkernel", "core/text", "rpc/resource", "proto/blixard/v1", "proto/blixard/v1/blixardv1connect", "rpc/client", "core", "core/cluster", "core/diskimage", "core/vmspec", "rpc/socket", "rpc/mtls", "rpc/apierr", "rpc/peer", "proto/blixard/log/v1", "proto/blixard/log/v1/logv1connect"},
	"vmm/shim/*":            {"vmm/shim", "vmm/shim/*"},
	"cmd/blixard/failure":   {"rpc/apierr"},
	"cmd/blixard/daemon":    {"core/text", "rpc/hostkey", "rpc/resource", "proto/blixard/v1", "proto/blixard/v1/blixardv1connect", "vmm/oci", "proto/blixard/v1", "vmm/guest/agent", "vmm/guest/hostkernel", "rpc/client", "cmd/blixard/failure", "core", "core/bolt", "core/cluster", "core/vmspec", "rpc/socket", "rpc/mtls", "nixflake", "rpc", "rpc/apierr", "rpc/peer", "vmm", "vmm/runner", "vmm/runner/*", "vmm/shim/*", "proto/blixard/log/v1", "proto/blixard/log/v1/logv1connect"},
	"cmd/blixard":           {"vmm/oci", "proto/blixard/v1", "rpc/resource", "rpc/client", "cmd/blixard/failure", "core/vmspec", "cmd/blixard/daemon", "rpc/socket", "rpc/mtls", "vmm/shim/*", "core", "core/bolt", "core/cluster", "core/diskimage", "core/hypervisor", "rpc", "vmm", "vmm/shim", "vmm/guest/*", "vmm/runner", "vmm/runner/*", "nixflake", "proto/blixard/log/v1", "proto/blixard/log/v1/logv1connect"},
	"cmd/blixard-shim":      {"vmm/shim/shimproc"},
	"cmd/blixard-guest":     {"vmm/guest/*"},
	"cmd/blixard-guest/*":   {"vmm/guest", "vmm/guest/*"},
	"cmd/blixard-sim":       {"sim/mutant", "sim", "sim/mutants"},
	"docs":                  {},
	"fuzz":                  {"core", "core/bolt", "core/cluster", "vmm", "vmm/shim", "rpc", "nixflake", "sim", "proto/blixard/log/v1"},
}

// purePackages must not use clocks, I/O, goroutines or randomness.
var purePackages = []string{"core", "core/cluster", "core/diskimage", "core/hypervisor", "core/schedule", "core/text", "core/vmspec", "vmm", "vmm/shim"}

var impureImports = []string{
	"time", "os", "net", "net/http", "sync", "sync/atomic", "math/rand", "math/rand/v2", "crypto/rand", "context",
	"os/exec", "os/signal", "syscall", "runtime", "unsafe", "log", "log/slog", "golang.org/x/sys/unix",
}

func loadPackages(t *testing.T) []*packages.Package {
	t.Helper()
	list, err := packages.Load(&packages.Config{
		Mode: packages.NeedName | packages.NeedImports | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo | packages.NeedFiles,
		Dir:  "..",
	}, "./...")
	if err != nil {
		t.Fatal(err)
	}
	if len(list) < 8 {
		t.Fatalf("only %d packages were found", len(list))
	}
	return list
}

func matchesAny(patterns []string, path string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		return p == path || strings.HasSuffix(p, "/*") && strings.HasPrefix(path, strings.TrimSuffix(p, "*"))
	})
}

func TestImportsFollowLayers(t *testing.T) {
	for _, p := range loadPackages(t) {
		path := strings.TrimPrefix(p.PkgPath, module)
		allowed, known := allowedImports[path]
		for pattern, list := range allowedImports {
			if !known && strings.HasSuffix(pattern, "/*") && matchesAny([]string{pattern}, path) {
				allowed, known = list, true
			}
		}
		if !known {
			t.Errorf("%s has no place in the diagram: say in core/laws_test.go where it belongs", path)
			continue
		}
		for imported := range p.Imports {
			if of, ours := strings.CutPrefix(imported, module); ours && !matchesAny(allowed, of) {
				t.Errorf("%s must not import %s", path, of)
			}
		}
	}
}

func TestPurePackagesArePure(t *testing.T) {
	checked := 0
	for _, p := range loadPackages(t) {
		if !slices.Contains(purePackages, strings.TrimPrefix(p.PkgPath, module)) {
			continue
		}
		checked++
		for imported := range p.Imports {
			if slices.Contains(impureImports, imported) {
				t.Errorf("%s must not import %s", p.PkgPath, imported)
			}
		}
		for _, f := range p.Syntax {
			for _, broken := range findImpurities(p.Fset, p.TypesInfo, f) {
				t.Error(broken)
			}
		}
	}
	if checked != len(purePackages) {
		t.Errorf("%d of %d pure packages were found", checked, len(purePackages))
	}
}

// findImpurities finds nondeterminism that imports don't reveal: goroutines, channels, printed
// addresses, and map iteration without a comment that justifies it.
func findImpurities(fset *token.FileSet, info *types.Info, f *ast.File) (broken []string) {
	excused := map[int]bool{}
	for _, g := range f.Comments {
		for _, c := range g.List {
			if strings.HasPrefix(c.Text, "// any order:") {
				line := fset.Position(c.Pos()).Line
				excused[line], excused[line+1] = true, true
			}
		}
	}
	complain := func(n ast.Node, what string) { broken = append(broken, fset.Position(n.Pos()).String()+": "+what) }
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			complain(n, "starts a goroutine")
		case *ast.SelectStmt, *ast.SendStmt, *ast.ChanType:
			complain(n, "uses a channel")
		case *ast.BasicLit:
			if n.Kind == token.STRING && strings.Contains(n.Value, "%p") {
				complain(n, "prints an address")
			}
		case *ast.RangeStmt:
			if _, ok := info.TypeOf(n.X).Underlying().(*types.Map); ok && !excused[fset.Position(n.Pos()).Line] {
				complain(n, "ranges over a map; sort its keys, or say '// any order: ...' why it does not matter")
			}
		}
		return true
	})
	return broken
}
