package core_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

const module = "github.com/blixard/blixard/"

// groups orders the packages of this module, highest first. A package may import those of its own group and of later
// ones. A package belongs to the group that lists it, or else its nearest parent.
var groups = []struct{ name, dirs string }{
	{"programs", "cmd docs fuzz"},
	{"runs of the simulator", "sim"},
	{"checkers and faults", "sim/check sim/fault"},
	{"simulated users", "sim/client sim/check/refusals sim/check/fit"},
	{"the simulated world", "sim/world sim/seed sim/mutants/mutant sim/files/strictfs"},
	{"the API's server", "rpc"},
	{"the API's clients", "rpc/client rpc/deploy rpc/resource rpc/apierr rpc/mtls rpc/socket"},
	{"the node and its state", "core"},
	{"the rules of the state", "core/access core/backup core/copies core/index core/lifecycle core/member core/network core/panics core/placement core/record " +
		"core/schedule core/sorted core/text core/vmspec"},
	{"the executor", "vmm/executor"},
	{"the parts of a host", "vmm vmm/executor/isolate vmm/executor/migrate vmm/executor/oldservice vmm/executor/vfio"},
	{"foundations", "nixflake proto vmm/ctxtime vmm/distro vmm/durable vmm/mark vmm/procfile vmm/testtier"},
}

// forbiddenImports lists the imports that the groups would allow, as patterns for matchesAny.
var forbiddenImports = []struct{ from, to, except, reason string }{
	{
		from: "sim sim/*",
		to:   "rpc rpc/*",
		except: "rpc rpc/api rpc/apierr rpc/backend rpc/client rpc/deploy rpc/deploy/rollout rpc/gate rpc/mtls rpc/resource " +
			"rpc/backup rpc/backup/populate rpc/backup/repository rpc/backup/restic rpc/backup/restore",
		reason: "the simulator runs only the parts of the API whose I/O it can replace",
	},
	{
		from:   "cmd/blixard cmd/blixard/* cmd/blixard-disk cmd/blixard-guest cmd/blixard-shim",
		to:     "sim sim/*",
		reason: "production has no simulator and no planted bugs",
	},
	{
		from:   "cmd/blixard/cli cmd/blixard/cli/* rpc/deploy/specfile rpc/deploy/compose rpc/client/web",
		to:     "proto/blixard/log/*",
		reason: "commands and spec files use the public API",
	},
	{
		from:   "rpc/client rpc/client/controller rpc/mtls",
		to:     "core core/* vmm vmm/* proto/blixard/log/* rpc/apierr rpc/resource rpc/deploy rpc/deploy/*",
		except: "vmm/ctxtime vmm/durable",
		reason: "other programs import these packages",
	},
	{
		from:   "cmd/blixard-guest",
		to:     "vmm/guest/testparams vmm/guest/testmarks",
		reason: "the agent in users' VMs has no test behaviour",
	},
	{
		from:   "cmd/* rpc rpc/* sim sim/* core core/* vmm/executor/*",
		to:     "vmm/driver/cloudhv vmm/driver/firecracker vmm/driver/microvm vmm/driver/process vmm/driver/qemu",
		reason: "only the executor chooses a driver",
	},
}

// purePackages must not use clocks, I/O, goroutines or randomness.
var purePackages = []string{
	"core", "core/access", "core/cluster", "core/copies", "core/index", "core/lifecycle", "core/member", "core/network", "core/placement",
	"core/record", "core/rehearse", "core/schedule", "core/sorted", "core/text", "core/vmspec",
	"core/backup", "core/backup/calendar", "proto/advice", "proto/vocab", "rpc/deploy/rollout", "rpc/tails",
	"vmm", "vmm/bootspec", "vmm/hypervisor", "vmm/mark", "vmm/network/netplan", "vmm/shim", "vmm/storage/diskimage", "vmm/storage/replica",
	"vmm/vmrecord",
}

var impureImports = []string{
	"time", "os", "net", "net/http", "sync", "sync/atomic", "math/rand", "math/rand/v2", "crypto/rand", "context",
	"os/exec", "os/signal", "syscall", "runtime", "unsafe", "log", "log/slog", "golang.org/x/sys/unix",
}

func loadPackages(t *testing.T, mode packages.LoadMode, dirs ...string) []*packages.Package {
	t.Helper()
	var patterns []string
	for _, dir := range dirs {
		patterns = append(patterns, module+dir)
	}
	list, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedImports | mode}, patterns...)
	if err != nil || len(list) < len(dirs) || packages.PrintErrors(list) > 0 {
		t.Fatalf("loaded %d packages for %v: %v", len(list), dirs, err)
	}
	return list
}

// matchesAny reports whether a path is among the patterns, which are separated by spaces.
func matchesAny(patterns, path string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(p string) bool {
		return p == path || (strings.HasSuffix(p, "/*") && strings.HasPrefix(path, strings.TrimSuffix(p, "*")))
	})
}

// groupOf returns the index of a package's group.
func groupOf(t *testing.T, path string) int {
	t.Helper()
	for dir := path; dir != "."; dir = filepath.Dir(dir) {
		for i, group := range groups {
			if matchesAny(group.dirs, dir) {
				return i
			}
		}
	}
	t.Fatalf("%s is in no group: add it to core/import_rules_test.go", path)
	return 0
}

func TestImportsFollowGroups(t *testing.T) {
	for _, p := range loadPackages(t, 0, "...") {
		for imported := range p.Imports {
			if to, inModule := strings.CutPrefix(imported, module); inModule {
				checkImport(t, strings.TrimPrefix(p.PkgPath, module), to)
			}
		}
	}
}

func checkImport(t *testing.T, from, to string) {
	t.Helper()
	fromGroup := groupOf(t, from)
	toGroup := groupOf(t, to)
	if toGroup < fromGroup {
		t.Errorf("%s (%s) must not import %s (%s)", from, groups[fromGroup].name, to, groups[toGroup].name)
	}

	for _, rule := range forbiddenImports {
		if matchesAny(rule.from, from) && matchesAny(rule.to, to) && !matchesAny(rule.except, to) {
			t.Errorf("%s must not import %s: %s", from, to, rule.reason)
		}
	}
}

func TestPurePackagesArePure(t *testing.T) {
	for _, p := range loadPackages(t, packages.NeedSyntax|packages.NeedTypes|packages.NeedTypesInfo|packages.NeedFiles, purePackages...) {
		for imported := range p.Imports {
			path, inModule := strings.CutPrefix(imported, module)
			if slices.Contains(impureImports, imported) || (inModule && !slices.Contains(purePackages, path) && !matchesAny("proto/blixard/log/v1 proto/blixard/v1 core/panics", path)) {
				t.Errorf("%s must not import %s", p.PkgPath, imported)
			}
		}
		for _, f := range p.Syntax {
			for _, broken := range findImpurities(p.Fset, p.TypesInfo, f) {
				t.Error(broken)
			}
		}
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
				excused[line] = true
				excused[line+1] = true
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
