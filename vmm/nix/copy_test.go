package nix

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Both hosts need their store at the same path. So the second host is a process in its own mount
// namespace.

// runAsOtherHost runs a helper with dir mounted over this host's directory.
func (h *host) runAsOtherHost(name, dir string, stdin io.Reader, extra ...*os.File) (stdout []byte, err error) {
	h.t.Helper()
	return h.runWithMount(name, "mount --bind '"+dir+"'", stdin, extra...)
}

func (h *host) runWithMount(name, mount string, stdin io.Reader, extra ...*os.File) ([]byte, error) {
	h.t.Helper()
	if os.Geteuid() != 0 || exec.Command("unshare", "-m", "true").Run() != nil {
		h.t.Skip("this takes a mount namespace, and root for it")
	}
	self, err := os.Executable()
	if err != nil {
		h.t.Fatal(err)
	}
	cmd := exec.Command("unshare", "-m", "sh", "-ec", mount+` "$1"; exec "$2"`, "sh", h.dir, self)
	cmd.Env = append(append(os.Environ(), h.cfg.Env...), helperEnv+"="+name, "DIR="+h.cfg.Dir, "NIXPATH="+h.cfg.Path)
	cmd.ExtraFiles = extra
	cmd.Stdin = stdin
	var out, errs bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &errs
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("%w: %s", err, &errs)
	}
	return out.Bytes(), nil
}

// fetchRequest is the input of the "fetch" helper, and fetched is its result.
type fetchRequest struct {
	Want      *logv1.Runner
	Addresses []string
	// Closures maps each address to the file that it serves, or to "fd 3", "nothing" or "breaks".
	Closures map[string]string
	Flake    string // empty: no files
	NixConf  string
}

type fetched struct {
	Runner  *logv1.Runner
	Err     string
	Log     string
	Calls   []string
	Holding map[string][]string
	// Again lists the Nix calls of repeating the request, before and after a restart.
	Again []string
}

func init() {
	helpers["fetch"] = func() error {
		var req fetchRequest
		if err := json.NewDecoder(os.Stdin).Decode(&req); err != nil {
			return err
		}
		cfg := Config{Dir: os.Getenv("DIR"), Path: os.Getenv("NIXPATH")}
		if req.NixConf != "" {
			cfg.Env = []string{"NIX_CONFIG=" + os.Getenv("NIX_CONFIG") + req.NixConf}
		}
		cfg.Peer = func(_ context.Context, address, path string) (io.ReadCloser, error) {
			if path != req.Want.GetStorePath() {
				return nil, errors.New("asked for " + path)
			}
			switch file, ok := req.Closures[address]; {
			case file == "fd 3":
				return os.NewFile(3, "peer"), nil
			case file == "nothing":
				r, _, err := os.Pipe()
				return r, err
			case file == "breaks":
				b, err := os.ReadFile(req.Closures["whole"])
				if err != nil {
					return nil, err
				}
				return io.NopCloser(io.MultiReader(bytes.NewReader(b[:len(b)/2]), brokenReader{})), nil
			case ok:
				return os.Open(file)
			}
			return nil, errors.New("no route to host")
		}
		h := &host{dir: filepath.Dir(cfg.Dir)}
		b, err := Open(cfg)
		if err != nil {
			return err
		}
		if slices.Contains(req.Addresses, "silent") { // a real export may start slowly
			b.idleTimeout = 500 * time.Millisecond
		}
		var log bytes.Buffer
		request := Request{UID: "1-7", Name: "web", Files: []nixflake.File{{Path: "flake.nix", Text: req.Flake}},
			Want: req.Want, Addresses: req.Addresses, Log: &log}
		if req.Flake == "" {
			request.Files = nil
		}
		var res fetched
		res.Runner, err = b.Build(context.Background(), request)
		if err != nil {
			res.Err = err.Error()
		}
		res.Log = log.String()
		res.Calls = h.takeCalls()
		res.Holding = b.Roots()
		if err == nil {
			request.Want = res.Runner
			for range 2 {
				if _, err := b.Build(context.Background(), request); err != nil {
					return err
				}
				b.Close()
				if b, err = Open(cfg); err != nil {
					return err
				}
			}
			res.Again = h.takeCalls()
			cmd := exec.Command(filepath.Join(cfg.Path, "nix-store"), "--gc")
			if out, err := cmd.CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			if _, err := checkRunner(res.Runner.StorePath); err != nil {
				return fmt.Errorf("after the garbage collection: %w", err)
			}
		}
		return json.NewEncoder(os.Stdout).Encode(res)
	}
	helpers["full"] = func() error {
		b, err := Open(Config{Dir: os.Getenv("DIR"), Path: os.Getenv("NIXPATH")})
		if err != nil {
			return err
		}
		script, err := io.ReadAll(os.Stdin)
		if err != nil {
			return err
		}
		req := Request{UID: "1-7", Name: "web", Files: []nixflake.File{{Path: "flake.nix", Text: inlineFlake("web", string(script))}}}
		_, builder := b.Build(context.Background(), req)
		// In this order, even the flake does not fit.
		req.Files = append(req.Files, nixflake.File{Path: "large", Text: strings.Repeat("x", 64<<20)})
		_, flake := b.Build(context.Background(), req)
		for _, err := range []error{builder, flake} {
			fmt.Println(errors.Is(err, ErrFull), err)
		}
		left, _ := os.ReadDir(b.workRoot())
		fmt.Println("left", left)
		return nil
	}
}

type brokenReader struct{}

func (brokenReader) Read([]byte) (int, error) { return 0, errors.New("the connection was reset") }

func TestBuildCopiesFromPeer(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	second := func(name string) string { // creates another host's directory
		t.Helper()
		dir := t.TempDir()
		if err := os.CopyFS(filepath.Join(dir, "bin"), os.DirFS(h.cfg.Path)); err != nil {
			t.Fatal(err)
		}
		t.Cleanup((&host{t: t, dir: dir, store: filepath.Join(dir, "store")}).makeWritable)
		return dir
	}
	out, err := h.runAsOtherHost("fetch", second("first"), strings.NewReader(`{"Want":{"store_path":"/nowhere"},"Flake":"{ }"}`))
	if err != nil || !strings.Contains(string(out), "is not a store path") {
		t.Fatalf("%s %v", out, err)
	}
	// The runner has a dependency, like a real one.
	flake := `{ outputs = _: { packages.x86_64-linux.web = derivation {
  name = "runner"; system = "x86_64-linux"; builder = "/bin/sh";
  args = [ "-c" "` + strings.NewReplacer("\"", "\\\"", "$", "\\$").Replace(runnerScript) + ` echo $tool >>$out/bin/microvm-run" ];
  tool = derivation { name = "tool"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-c" "echo a tool >$out" ]; };
}; }; }`
	b := h.openBuilder()
	req := Request{UID: "1-7", Name: "web", Files: []nixflake.File{{Path: "flake.nix", Text: flake}}}
	r := mustBuild(t, b, req)
	wrong := mustBuild(t, b, scriptRequest(t, "1-8", "other", "# other\n"+runnerScript))
	save := func(name, path string) string {
		t.Helper()
		f, err := os.Create(filepath.Join(t.TempDir(), name))
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(b.Export(context.Background(), path, f), f.Close()); err != nil {
			t.Fatal(err)
		}
		return f.Name()
	}
	whole := save("whole", r.StorePath)
	closures := map[string]string{
		"a": "fd 3", "whole": whole, "wrong": save("wrong", wrong.StorePath), "silent": "nothing", "breaks": "breaks",
		"truncated": filepath.Join(t.TempDir(), "truncated"), "garbage": filepath.Join(t.TempDir(), "garbage"),
	}
	bytes, _ := os.ReadFile(whole)
	os.WriteFile(closures["truncated"], bytes[:len(bytes)-20], 0o600)
	os.WriteFile(closures["garbage"], []byte("Bad Gateway"), 0o600)

	get := func(name string, req fetchRequest, extra ...*os.File) fetched {
		t.Helper()
		req.Want = r
		req.Closures = closures
		req.Flake = flake
		in, err := json.Marshal(req)
		if err != nil {
			t.Fatal(err)
		}
		out, err := h.runAsOtherHost("fetch", second(name), strings.NewReader(string(in)), extra...)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		var res fetched
		if err := json.Unmarshal(out, &res); err != nil {
			t.Fatal(err)
		}
		if res.Err != "" || res.Runner.GetStorePath() != r.StorePath || res.Runner.GetLocked() != r.Locked ||
			res.Runner.GetClosureBytes() != r.ClosureBytes || res.Runner.GetHypervisor() != r.Hypervisor {
			t.Errorf("%s: %v %s\n%s", name, res.Runner, res.Err, res.Log)
		}
		if !slices.Equal(res.Holding["1-7"], []string{r.StorePath}) {
			t.Errorf("%s: holding %v", name, res.Holding)
		}
		if len(res.Again) > 0 {
			t.Errorf("%s: called again: %q", name, res.Again)
		}
		return res
	}
	evaluated := func(f fetched) bool {
		return slices.ContainsFunc(f.Calls, func(c string) bool { return strings.Contains(c, "--derivation") || strings.Contains(c, " lock ") })
	}
	says := func(f fetched, words ...string) {
		t.Helper()
		for _, w := range words {
			if !strings.Contains(f.Log, w) {
				t.Errorf("the log does not say %q:\n%s", w, f.Log)
			}
		}
	}

	// Streamed from one host into the other.
	pr, pw, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	sent := make(chan error, 1)
	go func() { sent <- errors.Join(b.Export(context.Background(), r.StorePath, pw), pw.Close()) }()
	f := get("a peer", fetchRequest{Addresses: []string{"nobody", "a"}}, pr)
	pr.Close()
	if err := <-sent; err != nil {
		t.Error(err)
	}
	if evaluated(f) {
		t.Errorf("evaluated: %q", f.Calls)
	}
	says(f, "failed to copy from nobody: no route to host", " from a in ")
	t.Logf("%q\n%s", f.Calls, f.Log)

	// Peers with bad data are skipped.
	f = get("bad peers", fetchRequest{Addresses: []string{"garbage", "truncated", "breaks", "wrong", "silent", "whole", "a"}})
	if evaluated(f) {
		t.Errorf("evaluated: %q", f.Calls)
	}
	says(f, "failed to copy from garbage: the import of ", "failed to copy from truncated: the import of ", "failed to copy from breaks: the import of ",
		"the connection was reset", "failed to copy from wrong: received ", "failed to copy from silent: ", "received no data for 500ms", " from whole in ")

	// No peer has the runner, so it is built.
	f = get("nobody", fetchRequest{Addresses: []string{"nobody", "wrong"}})
	if !evaluated(f) {
		t.Errorf("not built, and there: %q", f.Calls)
	}
	says(f, ": building it on this host", "blixard: built "+r.StorePath)

	// No peer has the runner, and the request has no files.
	out, err = h.runAsOtherHost("fetch", second("no files"), strings.NewReader(fmt.Sprintf(`{"Want":{"store_path":%q},"Addresses":["nobody"]}`, r.StorePath)))
	if err != nil || !strings.Contains(string(out), "can't find or copy "+r.StorePath+": no route to host") {
		t.Errorf("%s %v", out, err)
	}

	// A configured substituter is tried before the peers.
	cache := "file://" + filepath.Join(t.TempDir(), "cache")
	h.runNix("nix", "copy", "--to", cache, r.StorePath)
	f = get("a cache", fetchRequest{Addresses: []string{"a"}, NixConf: "\nsubstituters = " + cache + "\nrequire-sigs = false\n"})
	if evaluated(f) || slices.ContainsFunc(f.Calls, func(c string) bool { return strings.Contains(c, "--import") }) {
		t.Errorf("%q", f.Calls)
	}
	says(f, " from the store or a substituter in ")
}

func TestExportRequiresHeldRunner(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	r := mustBuild(t, b, scriptRequest(t, "1-7", "web", runnerScript))
	refused := func(path string) {
		t.Helper()
		var out bytes.Buffer
		if err := b.Export(context.Background(), path, &out); !errors.Is(err, ErrNotHeld) || out.Len() > 0 {
			t.Errorf("%s: %v, %d bytes", path, err, out.Len())
		}
	}
	h.takeCalls()
	for _, path := range []string{"", "/etc/passwd", "--help", strings.TrimSuffix(r.StorePath, "r"), r.StorePath + "/bin"} {
		refused(path)
	}
	if calls := h.takeCalls(); len(calls) > 0 {
		t.Error(calls)
	}
	// A runner keeps its root during an export.
	pr, pw := io.Pipe()
	done := make(chan error, 1)
	go func() { done <- b.Export(context.Background(), r.StorePath, pw) }()
	one := make([]byte, 1)
	if _, err := pr.Read(one); err != nil {
		t.Fatal(err)
	}
	if err := b.SetRoots("1-7"); err != nil {
		t.Fatal(err)
	}
	h.runNix("nix-store", "--gc")
	if !fileExists(r.StorePath) {
		t.Error("collected on its way")
	}
	go io.Copy(io.Discard, pr)
	if err := <-done; err != nil {
		t.Error(err)
	}
	h.runNix("nix-store", "--gc")
	if fileExists(r.StorePath) {
		t.Error("kept for ever")
	}
	refused(r.StorePath)
	// The export fails if the reader closes the stream.
	r = mustBuild(t, b, scriptRequest(t, "1-7", "web", "PATH=/usr/bin:/bin\nmkdir -p $out; head -c 3000000 /dev/urandom >$out/x\n"+runnerScript))
	pr, pw = io.Pipe()
	pr.Close()
	if err := b.Export(context.Background(), r.StorePath, pw); err == nil {
		t.Error("written to nobody")
	}
}

func TestFullDiskGivesErrFull(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	saved := filepath.Join(t.TempDir(), "bin")
	if err := os.CopyFS(saved, os.DirFS(h.cfg.Path)); err != nil {
		t.Fatal(err)
	}
	// The whole host is on a small disk.
	mount := fmt.Sprintf("small() { mount -t tmpfs -o size=40m small \"$1\"; cp -r '%s' \"$1/bin\"; }; small", saved)
	out, err := h.runWithMount("full", mount, strings.NewReader("PATH=/usr/bin:/bin\nmkdir $out\nhead -c 80000000 /dev/zero >$out/large || exit 1\n"))
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%s", out)
	if s := string(out); strings.Count(s, "true no space left on this host: ") != 2 || !strings.Contains(s, "left []") {
		t.Errorf("%s", out)
	}
}
