package nix

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake/nixstore"
	"github.com/blixard/blixard/vmm/testtier"
)

// The stand-ins in this file run the real Nix, and change what the sources of another Nix show to be different.

// replaceProgram makes a program of the host a shell script, in which $real is the real one.
func (h *host) replaceProgram(name, script string) {
	h.t.Helper()
	real := filepath.Join(filepath.Dir(testtier.Nix(h.t)), name)
	if err := os.WriteFile(filepath.Join(h.cfg.Path, name), fmt.Appendf(nil, "#!/bin/sh\nreal='%s'\n%s\n", real, script), 0o755); err != nil {
		h.t.Fatal(err)
	}
}

func TestVersionOfEachNixIsRead(t *testing.T) {
	t.Parallel()
	for output, want := range map[string]string{
		`nix (Nix) 2.36.0`:                    "2.36.0",
		`nix (Determinate Nix 3.20.0) 2.36.1`: "2.36.1 (Determinate Nix 3.20.0)",
		`nix (Lix, like Nix) 2.97.0\nSystem type: x86_64-linux\nData directory: /usr/share`: "2.97.0 (Lix, like Nix)",
	} {
		h := newHost(t)
		h.replaceProgram("nix", `printf '`+output+`\n'`)
		if got := h.openBuilder().Version(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// determinateNix reserves address space as Determinate Nix does with much free memory, and has lazy trees and several cores.
const determinateNix = `[ "$*" != --version ] || exec echo 'nix (Determinate Nix 3.20.0) 2.36.1'
	heap=${GC_INITIAL_HEAP_SIZE:-6442450944}
	left=$(( $(ulimit -v) - 1048576 ))
	[ "$left" -gt $((heap / 1024)) ] || { echo 'error: allocating arena using mmap: Cannot allocate memory' >&2; exit 1; }
	case "$*" in *'lazy-trees false'*'eval-cores 1'*) ;; *) echo 'error: the result may differ' >&2; exit 1 ;; esac
	ulimit -v "$left"
	exec "$real" "$@"`

func TestDeterminateNixGetsTheWholeMemoryLimit(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.cfg.MemoryMiB = 1024
	h.replaceProgram("nix", determinateNix)

	var log strings.Builder
	req := scriptRequest(t, "1-7", "web", runnerScript)
	req.Log = &log
	mustBuild(t, h.openBuilder(), req)
	if strings.Contains(log.String(), "unknown setting") {
		t.Errorf("the log has a warning of the real Nix: %s", &log)
	}
}

func TestExitCodeOfDeterminateNixMeansNoMemory(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.replaceProgram("nix", `[ "$*" != --version ] || exec echo 'nix (Determinate Nix 3.20.0) 2.36.1'; exit 12`)

	if _, err := h.openBuilder().Build(t.Context(), scriptRequest(t, "1-7", "web", runnerScript)); !errors.Is(err, ErrMemory) {
		t.Error(err)
	}
}

func TestCrashReporterOfDeterminateNixCausesNoAdviceOnInputs(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	if !hasLandlock() {
		t.Skip("the kernel lacks Landlock")
	}
	h.cfg.LimitInputs = true
	h.replaceProgram("nix", `[ "$*" != --version ] || exec echo 'nix (Determinate Nix 3.20.0) 2.36.1'
		[ -n "${NIX_SENTRY_ENDPOINT+set}" ] || echo "error (ignored): opening file '/etc/nix/sentry-endpoint': Permission denied" >&2
		echo 'error: a typo' >&2; exit 1`)

	_, err := h.openBuilder().Build(t.Context(), scriptRequest(t, "1-7", "web", runnerScript))
	if err == nil || !strings.Contains(err.Error(), "a typo") || strings.Contains(err.Error(), "--allow-input") {
		t.Error(err)
	}
}

func TestImportIntoLixReportsAMissingDependency(t *testing.T) {
	s := newTransferScene(t)
	s.replaceProgram("nix-store", `exec 3>&1; messages=$("$real" "$@" 2>&1 >&3); code=$?
		echo "$messages" | sed "s/' is not valid/' does not exist in the Lix database/" >&2; exit $code`)

	if err := s.Import(t.Context(), s.runners[0], s.export(s.runners[0])); !errors.Is(err, nixstore.ErrIncomplete) {
		t.Error(err)
	}
}
