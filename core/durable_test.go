package core_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// directWrites are the names with which code creates or replaces a file without package durable.
var directWrites = []string{"os.WriteFile", "os.Create", "os.Rename", "os.O_TRUNC", "unix.O_TRUNC", "unix.O_TMPFILE", "unix.Rename", "unix.Renameat",
	"unix.Renameat2", "unix.Fsync", "unix.Fdatasync", "syscall.Rename", "syscall.Fsync"}

// mayWriteDirectly lists the files that may use directWrites, as patterns for matchesAny.
var mayWriteDirectly = []struct{ files, reason string }{
	{"vmm/durable/*", "implements the one way"},
	{"sim/* cmd/blixard-sim/* cmd/blixard/e2e/* rpc/rpctest/* rpc/backup/backuptest/* vmm/driver/fakevmm/* vmm/executor/hosttest/* vmm/testtier/*", "are tools and fakes for tests"},
	{"cmd/blixard-guest/* cmd/blixard-testguest/* vmm/guest/container/* vmm/guest/pid1/* vmm/guest/reclaim/*", "run in guests"},
	{"vmm/executor/isolate/cgroup/* vmm/nix/supervisor.go vmm/shim/shimproc/fork.go vmm/shim/vmdir/cgroup.go", "write to the kernel's control files"},
	{"vmm/confine/job.go vmm/network/kernel/forwarding.go vmm/network/router/routerproc/main.go", "also write to the kernel's control files"},
	{"vmm/shim/shimproc/jail.go vmm/shim/shimproc/mount.go", "create mount points"},
	{"vmm/guest/agent/secrets.go", "renames a file in a guest's memory"},
	{"vmm/shim/shimproc/share.go", "renames a socket"},
	{"vmm/storage/blockserver/process.go", "renames a socket, and names its process"},
	{"vmm/storage/hostfs/copy.go", "overwrites only scratch volumes, which no boot reads again"},
	{"vmm/storage/disk_watch.go", "tests whether the disk responds, and keeps no data"},
	{"cmd/blixard/cli/deploy/project/build.go", "writes a temporary Dockerfile"},
	{"nixflake/eval/cache.go nixflake/eval/query.go", "write a cache whose entries may be lost, and the input of one evaluation"},
	{"vmm/nix/files.go", "writes the input of one build, which the next start removes"},
	{"rpc/backup/repository/* rpc/backup/restic/*", "write the input of one run of restic, which the next start removes"},
}

func TestFilesAreWrittenDurably(t *testing.T) {
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	for _, p := range loadPackages(t, packages.NeedFiles, "...") {
		for _, path := range p.GoFiles {
			name := strings.TrimPrefix(path, root+"/")
			if slices.ContainsFunc(mayWriteDirectly, func(e struct{ files, reason string }) bool { return matchesAny(e.files, name) }) {
				continue
			}
			f, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for n := range ast.Preorder(f) {
				if s, ok := n.(*ast.SelectorExpr); ok && slices.Contains(directWrites, types.ExprString(s)) {
					t.Errorf("%s:%d: %s does not survive a power cut: use package durable", name, fset.Position(s.Pos()).Line, types.ExprString(s))
				}
			}
		}
	}
}
