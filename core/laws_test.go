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

// layers orders the packages of this module, highest first. A package may import only those of later
// lines. "dir/*" stands for the packages below dir that are not listed, which may import each other.
var layers = []string{
	"docs fuzz cmd/blixard/packaging/generate cmd/blixard/e2e cmd/blixard/labtest",

	"cmd/blixard cmd/blixard-guest cmd/blixard-shim cmd/blixard-sim cmd/blixard-testguest cmd/blixard-testguest/pack",
	"cmd/blixard/cli cmd/blixard/cli/clitest",
	"cmd/blixard/cli/browser",
	"cmd/blixard/cli/vm cmd/blixard/cli/storage cmd/blixard/cli/cluster cmd/blixard/cli/fleet",
	"cmd/blixard/cli/project",
	"cmd/blixard/cli/draft cmd/blixard/cli/backupfile cmd/blixard/cli/docker",
	"cmd/blixard/cli/session cmd/blixard/doctor",
	"cmd/blixard/cli/vmview cmd/blixard/cli/contexts cmd/blixard/local",
	"cmd/blixard/cli/output cmd/blixard/daemon",
	"cmd/blixard/packaging cmd/blixard/failure cmd/blixard/version",

	"sim/mutants sim/mutants/*",
	"sim/report sim/shrink",
	"sim",
	"sim/drill",
	"sim/check sim/fault",
	"sim/check sim/check",
	"sim/client/deployer",
	"sim/check sim/check sim/check sim/check/refusals sim/check sim/check sim/check sim/check sim/check",
	"sim/client sim/check/fit sim/world/mirrors",
	"sim/world",
	"sim/world/blocks sim/seed/clock sim/client sim/world/crashpoint sim/world/disk sim/seed/fieldtext sim/world sim/world/newest",
	"sim/seed/chance sim/world/lan sim/mutants/mutant sim/world sim/seed/trace",

	"rpc/rpctest",
	"rpc",
	"rpc/api rpc/client/web",
	"rpc/hostapi",
	"rpc/gate",
	"rpc/backend rpc/client/* rpc/deploy/compose rpc/deploy",
	"rpc/client rpc/peer rpc/resource rpc/deploy/specfile rpc/deploy/specfile/spectest",
	"rpc/apierr rpc/chunk rpc/hostkey rpc/mtls rpc/socket",

	"core/bolt core/bolt/disktest core/rehearse rpc/deploy/rollout",
	"core",
	"core/cluster",
	"core/placement",
	"core/index core/placement",
	"core/placement core/record core/record core/access",
	"core/cluster core/record core/copies core/network core/network core/access core/record core/member core/member",
	"core/network core/index",
	"core/network core/record core/record",
	"core/record",
	"core/vmspec",
	"core/member core/schedule core/text/texttest",
	"core/record core/sorted core/text",

	"vmm/runner vmm/runner/hosttest",
	"vmm/driver/microvm",
	"vmm/driver/cloudhv vmm/driver/firecracker vmm/driver/process vmm/driver/qemu vmm/guest/guestconn vmm/guest/guestconn",
	"vmm/driver/*",
	"vmm/storage/backup vmm/storage/templates vmm/runner vmm/runner/migrate vmm/network/router/routerproc",
	"vmm/driver",
	"vmm/storage vmm/network vmm/runner/isolate",
	"vmm/network/*",
	"vmm/storage/* vmm/runner/isolate/* vmm/nix vmm/oci vmm/guest/*",
	"vmm",
	"vmm vmm/guest vmm/oci/erofs vmm/network/egress vmm/shim/*",
	"vmm/network/netplan vmm/hypervisor vmm/network/netplan vmm/storage/replica",
	"vmm/bootspec vmm/shim",

	"nixflake vmm/distro vmm/durable vmm/testtier",
	"proto/*",
}

// forbiddenImports lists the imports that the layers would allow, as patterns for matchesAny.
// Each package may import vmm/durable. sim/client/deployer may import rpc/resource, which only converts messages.
var forbiddenImports = []struct{ from, to, reason string }{
	{"sim sim/*", "rpc rpc/*", "the simulator runs the code below the I/O line"},
	{"cmd/blixard cmd/blixard/* cmd/blixard-guest cmd/blixard-shim", "sim sim/*", "production has no simulator and no planted bugs"},
	{"cmd/blixard/cli cmd/blixard/cli/* rpc/deploy/specfile rpc/deploy/compose rpc/client/web", "proto/blixard/log/*", "commands and spec files use the public API"},
	{"rpc/client rpc/client/* rpc/mtls", "core core/* vmm vmm/* proto/blixard/log/* rpc/apierr", "other programs import these packages"},
	{"cmd/blixard-guest", "vmm/guest/testparams vmm/guest/marks", "the agent in users' VMs has no test behaviour"},
	{
		"cmd/* rpc rpc/* sim sim/* core core/* vmm/runner/hosttest",
		"vmm/driver/cloudhv vmm/driver/firecracker vmm/driver/microvm vmm/driver/process vmm/driver/qemu",
		"only the runner chooses a driver",
	},
}

// purePackages must not use clocks, I/O, goroutines or randomness.
var purePackages = []string{
	"core", "core/cluster", "core/copies", "core/member", "core/network", "core/cluster", "core/record", "core/record", "core/access", "core/record",
	"core/member", "core/member", "core/placement", "core/placement", "core/placement", "core/record", "core/record", "core/record", "core/access",
	"core/network", "core/record", "core/network", "core/rehearse", "rpc/deploy/rollout", "core/record", "core/schedule", "core/network", "core/sorted", "core/text", "core/vmspec",
	"core/index", "core/index", "vmm", "vmm/bootspec", "vmm/network/netplan", "vmm/hypervisor", "vmm/network/netplan", "vmm/storage/replica", "vmm/shim", "vmm/storage/diskimage", "vmm",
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
		return p == path || strings.HasSuffix(p, "/*") && strings.HasPrefix(path, strings.TrimSuffix(p, "*"))
	})
}

// layerOf returns the index of a package in layers, or -1, and the word that stands for the package there.
func layerOf(path string) (index int, word string) {
	for word, dir := path, path; dir != "."; word = dir + "/*" {
		if i := slices.IndexFunc(layers, func(line string) bool { return slices.Contains(strings.Fields(line), word) }); i >= 0 {
			return i, word
		}
		dir = filepath.Dir(dir)
	}
	return -1, ""
}

func TestImportsFollowLayers(t *testing.T) {
	for _, p := range loadPackages(t, 0, "...") {
		from := strings.TrimPrefix(p.PkgPath, module)
		fromLayer, fromWord := layerOf(from)
		if fromLayer < 0 {
			t.Errorf("%s is in no layer: add it to core/laws_test.go", from)
			continue
		}
		for imported := range p.Imports {
			to, inModule := strings.CutPrefix(imported, module)
			if !inModule {
				continue
			}
			if toLayer, toWord := layerOf(to); toLayer <= fromLayer && toWord != fromWord {
				t.Errorf("%s must not import %s, which is not in a lower layer", from, to)
			}
			for _, f := range forbiddenImports {
				if matchesAny(f.from, from) && matchesAny(f.to, to) && to != "vmm/durable" && (from != "sim/client/deployer" || to != "rpc/resource") {
					t.Errorf("%s must not import %s: %s", from, to, f.reason)
				}
			}
		}
	}
}

func TestPurePackagesArePure(t *testing.T) {
	for _, p := range loadPackages(t, packages.NeedSyntax|packages.NeedTypes|packages.NeedTypesInfo|packages.NeedFiles, purePackages...) {
		for imported := range p.Imports {
			path, inModule := strings.CutPrefix(imported, module)
			if slices.Contains(impureImports, imported) || inModule && !slices.Contains(purePackages, path) && !matchesAny("proto/blixard/log/v1 proto/blixard/v1", path) {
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
