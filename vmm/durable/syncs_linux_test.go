package durable_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// guardedSync is a sync in Blixard, with a test that must fail without it.
type guardedSync struct {
	dir      string // of the package
	function string // "Name" or "Type.Name"
	code     string // occurs once in the function
	// without replaces code. By default, code is a call that returns an error, and it is skipped.
	without string

	test    string // as go test prints it
	testDir string // by default, dir
}

// guardedSyncs has the syncs that the promises about power cuts depend on.
//
// Some syncs of directories are missing, because ext4 has one journal, which a neighbouring sync commits too: that in
// Volumes.install, and that of the old parent in Rename. Package sim/files has a file system without such a journal,
// and sim/mutants/files.go removes more syncs there.
var guardedSyncs = []guardedSync{
	{dir: "vmm/guest/container", function: "stageImport", code: "syncVolume(volume)", test: "TestImportSurvivesPowerCut"},
	{dir: "vmm/guest/container", function: "Import", code: "syncVolume(volume)", test: "TestImportSurvivesPowerCut"},

	{dir: "core/bolt", function: "wal.tryAppend", code: "w.file.Sync()", test: "TestReportedBatchesSurvivePowerCut"},
	{dir: "core/bolt", function: "createWAL", code: "f.Sync()", test: "TestReportedBatchesSurvivePowerCut"},
	{
		dir: "core/bolt", function: "Options.bbolt", code: "NoFreelistSync: true,", without: "NoFreelistSync: true, NoSync: true,",
		test: "TestReportedBatchesSurvivePowerCut",
	},
	{dir: "core/bolt", function: "openDisk", code: "f.Sync()", testDir: "sim/files", test: "TestFilesSurviveCrashes/wal"},
	{dir: "core/bolt", function: "openWAL", code: "w.file.Sync()", testDir: "sim/files", test: "TestFilesSurviveCrashes/wal"},

	{dir: "vmm/durable", function: "commit", code: "f.Sync()", test: "TestFileSurvivesPowerCut"},
	{dir: "vmm/durable", function: "RenameIn", code: "tree.SyncDir(filepath.Dir(to))", test: "TestFileSurvivesPowerCut"},
	{dir: "vmm/durable", function: "SyncFile", code: "syncPath(path, fileFlags)", test: "TestFileSurvivesPowerCut"},
	{dir: "vmm/durable", function: "SyncTree", code: "SyncFile(path)", test: "TestFileSurvivesPowerCut"},
	{dir: "vmm/durable", function: "SyncTree", code: "SyncDir(path)", test: "TestDirectorySurvivesPowerCut"},
	{dir: "vmm/durable", function: "MkdirAllIn", code: "tree.SyncDir(parent)", test: "TestDirectorySurvivesPowerCut"},

	{dir: "vmm/nix", function: "syncFileSystems", code: "syncFileSystem(dir)", test: "TestBuiltRunnerSurvivesPowerCut"},

	{
		dir: "vmm/storage", function: "Volumes.install", code: "durable.RenameIn(v.sys, ", without: "durable.OS{}.Rename(",
		test: "TestVolumeSurvivesPowerCut",
	},
	{dir: "vmm/storage", function: "Volumes.install", code: "v.sys.SyncTree(filepath.Join(tmp, name))", test: "TestOwnDiskSurvivesPowerCut"},
	{dir: "vmm/storage", function: "Volumes.growFile", code: "f.Sync()", test: "TestGrownFileSurvivesPowerCut"},
	{dir: "vmm/storage", function: "Snapshots.write", code: "s.sys.SyncTree(tmp)", test: "TestSnapshotSurvivesPowerCut"},
	{dir: "vmm/storage", function: "Snapshots.commit", code: "durable.RenameIn(s.sys, ", without: "s.sys.Rename(", test: "TestSnapshotSurvivesPowerCut"},
	{dir: "vmm/storage", function: "padFile", code: "fsys.SyncTree(path)", test: "TestRestoredVolumeSurvivesPowerCut"},
	{dir: "vmm/storage", function: "Volumes.install", code: "v.sys.SyncTree(filepath.Join(tmp, name))", test: "TestReceivedDirectorySurvivesPowerCut"},
	{dir: blockserver, function: "copyFile.StoreLabel", code: "syncFile(f.label)", testDir: "vmm/storage", test: "TestEpochSurvivesPowerCut"},

	{dir: blockserver, function: "copyFile.Sync", code: "syncFile(f.disk)", test: "TestFlushedWriteSurvivesPowerCut/writer"},
	{dir: blockserver, function: "copyFile.Sync", code: "syncFile(f.disk)", test: "TestFlushedWriteSurvivesPowerCut/mirror"},
	{dir: blockserver, function: "copyFile.Sync", code: "syncFile(f.disk)", test: "TestClosedCopySurvivesPowerCut/writer"},
	{dir: blockserver, function: "copyFile.Sync", code: "syncFile(f.disk)", test: "TestClosedCopySurvivesPowerCut/mirror"},
	{dir: blockserver, function: "proxy.serveWriteOrFlush", code: "p.file.Sync()", test: "TestSyncThroughProxySurvivesPowerCut"},
	{dir: blockserver, function: "copyFile.writeEntry", code: "syncFile(f.saved)", test: "TestSavedRegionSurvivesPowerCut"},
	{dir: blockserver, function: "copyFile.StoreLabel", code: "syncFile(f.label)", test: "TestActivityLogSurvivesPowerCut/writer"},
	{dir: blockserver, function: "copyFile.StoreLabel", code: "syncFile(f.label)", test: "TestActivityLogSurvivesPowerCut/mirror"},
	{
		dir: blockserver, function: "copyFile.Sync", code: "syncFile(f.disk)",
		testDir: "cmd/blixard/e2e", test: "TestCommitsSurvivePowerCutOfBothCopies",
	},

	// QEMU itself syncs a disk without copies.
	{
		dir: "vmm/driver/qemu", function: "diskArgs", code: "cache=writeback", without: "cache=unsafe",
		testDir: "vmm/executor", test: "TestConformance/qemu/power_cut",
	},
	{
		dir: "vmm/driver/qemu", function: "diskArgs", code: "cache=writeback", without: "cache=unsafe",
		testDir: "cmd/blixard/e2e", test: "TestSyncedWritesOfVMFromTemplateSurvivePowerCut",
	},
}

const blockserver = "vmm/storage/blockserver"

// root is the directory of the module, seen from this package.
const root = "../.."

// TestEachSyncHasFailingTest removes each sync in turn, in an overlay of the source files.
func TestEachSyncHasFailingTest(t *testing.T) {
	testtier.SkipUnlessSlow(t)

	// A failure without the sync proves nothing unless the test passes with it. Several syncs share a test.
	type run struct{ testDir, test string }
	outputs := map[run]string{}

	for _, s := range guardedSyncs {
		t.Run(s.name(), func(t *testing.T) {
			key := run{cmp.Or(s.testDir, s.dir), s.test}
			if outputs[key] == "" {
				outputs[key] = s.runTest(t, "")
			}
			unchanged := outputs[key]
			if s.hasResult(unchanged, "SKIP") {
				t.Skipf("%s is skipped on this machine:\n%s", s.test, unchanged)
			}
			if !s.hasResult(unchanged, "PASS") {
				t.Fatalf("%s does not pass with all syncs:\n%s", s.test, unchanged)
			}

			changed := s.runTest(t, "-overlay="+s.writeOverlay(t))
			if !s.hasResult(changed, "FAIL") {
				t.Fatalf("%s does not fail without %s:\n%s", s.test, s.code, changed)
			}
			// With -v, a reader can check that the test has failed for the right reason.
			t.Logf("without %s:\n%s", s.code, changed)
		})
	}
}

// TestGuardedSyncsExist notices a renamed or rewritten sync before the next slow run does.
// scripts/test-slow lists the syncs by its subtests.
func TestGuardedSyncsExist(t *testing.T) {
	for _, s := range guardedSyncs {
		t.Run(s.name(), func(t *testing.T) { s.remove(t) })
	}
}

// name returns the name of the sync's subtests. It has no slash, at which -run would split a pattern.
func (s guardedSync) name() string { return strings.ReplaceAll(s.dir, "/", ".") + "." + s.function }

// runTest returns the output of the test. The flag is in GOFLAGS, so that it also applies to programs that the test builds.
func (s guardedSync) runTest(t *testing.T, flag string) string {
	pattern := "^" + strings.ReplaceAll(s.test, "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-count=1", "-timeout=30m", "-v", "-run", pattern, "./"+cmp.Or(s.testDir, s.dir))
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" "+flag)

	// The exit code is the same for a failed test and a failed build, so callers use the output.
	out, err := cmd.CombinedOutput()
	if len(out) == 0 {
		t.Fatalf("go test has printed nothing: %v", err)
	}
	return string(out)
}

func (s guardedSync) hasResult(output, result string) bool {
	return strings.Contains(output, fmt.Sprintf("--- %s: %s (", result, s.test))
}

// writeOverlay returns the path of a file for go build -overlay.
func (s guardedSync) writeOverlay(t *testing.T) string {
	original, source := s.remove(t)
	dir := t.TempDir()
	changed := filepath.Join(dir, "changed.go")
	check(t, os.WriteFile(changed, []byte(source), 0o600))

	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{original: changed}})
	check(t, err)
	path := filepath.Join(dir, "overlay.json")
	check(t, os.WriteFile(path, overlay, 0o600))
	return path
}

// remove returns the absolute path of the file with the sync, and its source without the sync.
func (s guardedSync) remove(t *testing.T) (path, source string) {
	dir, err := filepath.Abs(filepath.Join(root, s.dir))
	check(t, err)
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	check(t, err)

	for _, path := range paths {
		content, err := os.ReadFile(path)
		check(t, err)
		start, end, found := findFunction(t, content, s.function)
		if !found {
			continue
		}

		body := string(content[start:end])
		if count := strings.Count(body, s.code); count != 1 {
			t.Fatalf("%s in %s has %q %d times, and not once: correct guardedSyncs", s.function, path, s.code, count)
		}

		// The call stays in the source, so that its variables and imports are still used.
		skipped := "func() error { if false { return " + s.code + " }; return nil }()"
		body = strings.Replace(body, s.code, cmp.Or(s.without, skipped), 1)
		return path, string(content[:start]) + body + string(content[end:])
	}

	t.Fatalf("%s has no function %s: correct guardedSyncs", s.dir, s.function)
	return "", ""
}

// findFunction returns the offsets of the body of a function in a source file.
func findFunction(t *testing.T, source []byte, name string) (start, end int, found bool) {
	positions := token.NewFileSet()
	file, err := parser.ParseFile(positions, "", source, parser.SkipObjectResolution)
	check(t, err)

	for _, declaration := range file.Decls {
		function, isFunction := declaration.(*ast.FuncDecl)
		if isFunction && nameOf(function) == name {
			return positions.Position(function.Body.Pos()).Offset, positions.Position(function.Body.End()).Offset, true
		}
	}
	return 0, 0, false
}

func nameOf(function *ast.FuncDecl) string {
	if function.Recv == nil {
		return function.Name.Name
	}
	receiver := types.ExprString(function.Recv.List[0].Type)
	return strings.TrimPrefix(receiver, "*") + "." + function.Name.Name
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
