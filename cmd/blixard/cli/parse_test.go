package cli

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/testtier"
)

func inlineSpec(texts ...string) *blixardv1.VMSpec {
	n := &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{{Source: &blixardv1.NixosModule_FlakePart{FlakePart: "webserver"}}}}
	for _, text := range texts {
		n.Modules = append(n.Modules, &blixardv1.NixosModule{Source: &blixardv1.NixosModule_Inline{Inline: text}})
	}
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: n}}
}

func TestInlineModulesAreParsed(t *testing.T) {
	p := nixsyntax.FindParser(testtier.Nix(t), slog.New(slog.DiscardHandler))
	const good = "{ lib, ... }: { services.nginx.enable = lib.mkDefault true; }"
	for _, c := range []struct {
		spec        *blixardv1.VMSpec
		field, want string
	}{
		{spec: inlineSpec()},
		{spec: inlineSpec(good, "{ }")},
		// A module is only parsed, never evaluated.
		{spec: inlineSpec(`{ x = import /etc/passwd; y = abort "no"; z = builtins.readFile /etc/shadow; }`)},
		{inlineSpec(good, "{\n  a = 1;\n  b = ;\n}"), "spec.nixos.modules[2].inline", "line 3, column 7: syntax error, unexpected ';': b = ;"},
		{inlineSpec("{ a = lib.x; }"), "spec.nixos.modules[1].inline", "line 1, column 7: undefined variable 'lib': { a = lib.x; }"},
		{inlineSpec("{ a = 1; a = 2; }"), "spec.nixos.modules[1].inline", "attribute 'a' already defined at line 1:3"},
		{inlineSpec("\xc3\xa9 = ''${"), "spec.nixos.modules[1].inline", "line 1"},
		{inlineSpec(strings.Repeat("[", 200_000)), "spec.nixos.modules[1].inline", "memory exhausted: [[["},
		{inlineSpec(strings.Repeat("(", 120_000) + strings.Repeat(")", 120_000)), "spec.nixos.modules[1].inline", "line 1"},
	} {
		err := p.Check(t.Context(), c.spec)
		d, _ := apierr.Refused(err)
		if (err == nil) != (c.want == "") || d.GetField() != c.field || !strings.Contains(d.GetMessage(), c.want) {
			t.Errorf("%.60v\n got %v\nwant %s: %s", c.spec.GetNixos().Modules, err, c.field, c.want)
		}
		if err != nil && (d.GetCode() != logv1.ErrorCode_ERROR_CODE_INVALID || len(d.GetMessage()) > 500) {
			t.Errorf("%v", d)
		}
	}
}

// fakeInstantiate returns a parser whose nix-instantiate is a shell script.
func fakeInstantiate(t *testing.T, script string) *nixsyntax.Parser {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "nix-instantiate"), []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return nixsyntax.FindParser(filepath.Join(dir, "nix"), slog.New(slog.DiscardHandler))
}

func TestParserWorksWithDeterminateNixAndLix(t *testing.T) {
	parser := fakeInstantiate(t, `[ -n "$GC_INITIAL_HEAP_SIZE" ] || { echo 'error: allocating arena using mmap' >&2; exit 1; }
		printf 'warning: a deprecated form\n  at %s:1:1:\nerror: syntax error\n  at %s:2:3:\n' "$2" "$2" >&2; exit 1`)

	err := parser.Check(t.Context(), inlineSpec("{ }"))
	if d, _ := apierr.Refused(err); d.GetMessage() != "line 2, column 3: syntax error" {
		t.Error(err)
	}
}

func TestParserIsBounded(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	// A broken Nix does not cause a rejection.
	for _, script := range []string{"exit 1", "echo 'error: cannot open the store' >&2; exit 1", "exit 127"} {
		if err := fakeInstantiate(t, script).Check(t.Context(), inlineSpec("{ }")); err != nil {
			t.Errorf("%s: %v", script, err)
		}
	}
	// Exceeding a resource limit does.
	for _, script := range []string{`kill -SEGV $$`, `ulimit -t 1; while :; do :; done`, `[ "$(ulimit -t) $(ulimit -v)" != "10 2097152" ] || kill -XCPU $$`} {
		err := fakeInstantiate(t, script).Check(t.Context(), inlineSpec("{ }"))
		if d, _ := apierr.Refused(err); d.GetField() != "spec.nixos.modules" || !strings.Contains(d.GetMessage(), "could not parse the inline modules") {
			t.Errorf("%s: %v", script, err)
		}
	}
	// The parser ends with its request.
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := fakeInstantiate(t, "exec sleep infinity").Check(ctx, inlineSpec("{ }")); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	// So does the wait for a free slot.
	p := fakeInstantiate(t, "exit 0")
	p.Slots <- struct{}{}
	p.Slots <- struct{}{}
	if err := p.Check(ctx, inlineSpec("{ }")); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("no slot: %v", err)
	}
	if left, err := fs.Glob(os.DirFS(os.TempDir()), "blixard-parse-*"); err != nil || len(left) != 0 {
		t.Errorf("left behind: %q, %v", left, err)
	}
}

func TestRenderRejectsSyntaxError(t *testing.T) {
	nix := testtier.Nix(t)
	spec := filepath.Join(t.TempDir(), "spec.yaml")
	if err := os.WriteFile(spec, []byte("name: a\nnixos:\n  modules:\n    - inline: |\n        { a = ; }\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var out, errs bytes.Buffer
	dir := filepath.Join(t.TempDir(), "out")
	code := Run(t.Context(), []string{"vm", "render", "-f", spec, "-o", dir, "--nix", nix}, nil, &out, &errs)
	if code != failure.ExitUsage || !strings.Contains(errs.String(), ": nixos.modules[0].inline: line 1, column 7: syntax error, unexpected ';'") {
		t.Errorf("exit %d: %s", code, &errs)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("it was written")
	}
}
