package cli

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// The commands that only talk to a cluster must also build for systems that can't be hosts.
func TestOnlyHostCommandsImportDaemonAndExecutor(t *testing.T) {
	const module = "github.com/blixard/blixard/"

	list := exec.Command("go", "list", "-f", `{{.ImportPath}} {{join .Deps " "}}`, "./...")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}

	var importers []string
	for line := range strings.Lines(string(out)) {
		packages := strings.Fields(strings.ReplaceAll(line, module, ""))
		if slices.Contains(packages, "cmd/blixard/daemon") || slices.Contains(packages, "vmm/executor") {
			importers = append(importers, packages[0])
		}
	}

	want := []string{"cmd/blixard/cli", "cmd/blixard/cli/host"}
	if !slices.Equal(importers, want) {
		t.Errorf("%v depend on the daemon or the executor, want only %v", importers, want)
	}
}
