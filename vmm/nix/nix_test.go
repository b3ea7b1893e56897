package nix

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// host is a test machine with a private Nix store, and wrappers that record each Nix call.
type host struct {
	t     testing.TB
	dir   string // contains all files of the host
	store string
	cfg   Config
}

func newHost(t testing.TB) *host {
	t.Helper()
	return newHostIn(t, t.TempDir())
}

func newHostIn(t testing.TB, dir string) *host {
	real := filepath.Dir(testtier.Nix(t))
	h := &host{t: t, dir: dir}
	h.store = filepath.Join(h.dir, "store")
	bin := filepath.Join(h.dir, "bin")
	if err := os.MkdirAll(bin, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"nix", "nix-store"} {
		script := fmt.Sprintf("#!/bin/sh\necho \"%s $*\" >>'%s/calls'\nexec '%s/%s' \"$@\"\n", name, h.dir, real, name)
		if err := os.WriteFile(filepath.Join(bin, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	h.cfg = Config{Dir: filepath.Join(h.dir, "nix"), Path: bin, Env: nixEnv(h.dir), Jobs: 2}
	t.Cleanup(h.makeWritable)
	return h
}

// nixEnv returns the environment for a Nix store below dir.
func nixEnv(dir string) []string {
	return []string{
		"HOME=" + filepath.Join(dir, "home"), "NIX_CONF_DIR=" + filepath.Join(dir, "conf"), "NIX_USER_CONF_FILES=",
		"NIX_STORE_DIR=" + filepath.Join(dir, "store"), "NIX_STATE_DIR=" + filepath.Join(dir, "state"), "NIX_LOG_DIR=" + filepath.Join(dir, "log"),
		"TMPDIR=" + dir,
		"NIX_CONFIG=build-hook =\nsandbox = false\nexperimental-features = nix-command flakes\nsubstituters =\nflake-registry =\nbuild-users-group =\n",
	}
}

// makeWritable lets the test's cleanup delete the store.
func (h *host) makeWritable() {
	filepath.WalkDir(h.store, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			os.Chmod(path, 0o755)
		}
		return nil
	})
}

func (h *host) openBuilder() *Builder {
	h.t.Helper()
	b, err := Open(h.cfg)
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { b.Close() })
	return b
}

// takeCalls returns and clears the recorded Nix calls, except --version.
func (h *host) takeCalls() (list []string) {
	b, err := os.ReadFile(filepath.Join(h.dir, "calls"))
	if err != nil && !os.IsNotExist(err) {
		panic(err)
	}
	os.Remove(filepath.Join(h.dir, "calls"))
	for line := range strings.Lines(string(b)) {
		if line = strings.TrimSpace(line); line != "nix --version" {
			list = append(list, line)
		}
	}
	return list
}

// runNix runs a Nix program directly, without a Builder.
func (h *host) runNix(program string, args ...string) string {
	h.t.Helper()
	cmd := exec.Command(filepath.Join(h.cfg.Path, program), args...)
	cmd.Env = append(os.Environ(), h.cfg.Env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		h.t.Fatalf("%s %v: %v\n%s", program, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// runnerScript is a build.sh that creates a valid runner.
const runnerScript = `PATH=/usr/bin:/bin
mkdir -p "$out/bin" "$out/share/microvm"
echo qemu >"$out/share/microvm/hypervisor"
printf '#!/bin/sh\necho a microVM\n' >"$out/bin/microvm-run"
chmod +x "$out/bin/microvm-run"
`

// scriptRequest returns a request for a flake whose package is built by a script.
func scriptRequest(t testing.TB, uid, name, script string) Request {
	return requestOf(t, uid, name, fmt.Sprintf(`{
  outputs = _: {
    packages.x86_64-linux.%q = derivation {
      name = "runner";
      system = "x86_64-linux";
      builder = "/bin/sh";
      args = [ ./build.sh ];
    };
  };
}`, name), script)
}

func requestOf(_ testing.TB, uid, name, flake, script string) Request {
	return Request{UID: uid, Name: name, Files: []nixflake.File{{Path: "flake.nix", Text: flake}, {Path: "build.sh", Text: script}}}
}

func mustBuild(t testing.TB, b *Builder, req Request) *logv1.Runner {
	t.Helper()
	r, err := b.Build(context.Background(), req)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestBuildCachesRunner(t *testing.T) {
	h := newHost(t)
	b := h.openBuilder()
	var log bytes.Buffer
	req := scriptRequest(t, "1-7", "web", "echo building it now\n"+runnerScript)
	req.Log = &log
	r := mustBuild(t, b, req)
	t.Logf("%v\n%s", r, &log)
	if r.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU || r.ClosureBytes == 0 {
		t.Error(r)
	}
	if out, err := exec.Command(filepath.Join(r.StorePath, "bin", "microvm-run")).Output(); err != nil || string(out) != "a microVM\n" {
		t.Error(string(out), err)
	}
	if !strings.Contains(log.String(), "\nbuilding it now\n") {
		t.Errorf("the log: %s", &log)
	}
	if left, _ := os.ReadDir(b.workRoot()); len(left) > 0 {
		t.Error("work is left:", left)
	}
	if first := h.takeCalls(); len(first) < 3 {
		t.Error("it was not counted:", first)
	}
	log.Reset()

	// The same request is cached, also after a restart.
	again := mustBuild(t, b, req)
	b.Close()
	b = h.openBuilder()
	third := mustBuild(t, b, req)
	if again.String() != r.String() || third.String() != r.String() {
		t.Errorf("%v\n%v\n%v", r, again, third)
	}
	// With Want, the files are ignored.
	req.Want = r
	req.Files = []nixflake.File{{Path: "flake.nix", Text: "not even Nix"}}
	if got := mustBuild(t, b, req); got.StorePath != r.StorePath || got.Locked != r.Locked {
		t.Error(got)
	}
	req.Files = nil
	if got := mustBuild(t, b, req); got.StorePath != r.StorePath {
		t.Error(got)
	}
	if calls := h.takeCalls(); len(calls) > 0 {
		t.Errorf("Nix was called: %q", calls)
	}
	if log.Len() > 0 {
		t.Errorf("something is said of nothing: %s", &log)
	}
}
