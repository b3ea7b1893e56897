package nix

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake"
)

// runWithMount runs a helper in a mount namespace, after a mount on this host's directory.
func (h *host) runWithMount(name, mount string, stdin io.Reader) ([]byte, error) {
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
	cmd.Stdin = stdin
	var out, errs bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &errs
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("%w: %s", err, &errs)
	}
	return out.Bytes(), nil
}

func init() {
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

func TestExportRequiresHeldRunner(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	r := mustBuild(t, b, scriptRequest(t, "1-7", "web", runnerScript))
	refused := func(path string) {
		t.Helper()
		var out bytes.Buffer
		if err := b.Export(context.Background(), path, nil, &out); !errors.Is(err, ErrNotHeld) || out.Len() > 0 {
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
	go func() { done <- b.Export(context.Background(), r.StorePath, nil, pw) }()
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
	if err := b.Export(context.Background(), r.StorePath, nil, pw); err == nil {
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
