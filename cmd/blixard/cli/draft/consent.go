package draft

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/vmm/durable"
)

// userDir returns the directory for flakes below that of an XDG variable, or "" for a user without a home.
func userDir(variable, belowHome string) string {
	base := os.Getenv(variable)
	if !filepath.IsAbs(base) {
		home, err := os.UserHomeDir()
		if err != nil {
			return ""
		}
		base = filepath.Join(home, belowHome)
	}
	return filepath.Join(base, "blixard", "flakes")
}

// consent has the private sources that the user has accepted for a flake.
type consent struct {
	Flake   string   `json:"flake"`
	Sources []string `json:"sources"`
}

// requireFlakeConsent lists the private sources of a flake that the user has not accepted yet, asks, and remembers the answer.
func requireFlakeConsent(t *output.Terminal, flake string, sources []string) error {
	given := consent{Flake: flake}
	dir := userDir("XDG_STATE_HOME", ".local/state")
	file := filepath.Join(dir, fmt.Sprintf("%x.json", sha256.Sum256([]byte(flake))))
	if text, err := os.ReadFile(file); err == nil && dir != "" {
		_ = json.Unmarshal(text, &given) // a damaged file only causes the question
	}

	var lines []string
	for _, source := range sources {
		if !slices.Contains(given.Sources, source) {
			given.Sources = append(given.Sources, source)
			lines = append(lines, "  "+output.OneLine(source))
		}
	}
	if len(lines) == 0 {
		return nil
	}

	lines = slices.Insert(lines, 0, "The flake "+output.OneLine(flake)+" uses:")
	lines = append(lines, "Nix copies these to its store, which all users can read. The hosts get the parts that a VM needs.")
	if t.Yes { // RequireConsent then prints nothing
		fmt.Fprintln(t.Err, strings.Join(lines, "\n"))
	}
	if err := t.RequireConsent("Allow that for this flake from now on?", lines); err != nil {
		return err
	}

	if dir == "" {
		return nil
	}
	text, _ := json.Marshal(given) // it has only strings
	if err := durable.WriteFileWithParents(file, text, 0o600); err != nil {
		fmt.Fprintf(t.Err, "Warning: the next command asks again, because the answer can't be stored: %v\n", err)
	}
	return nil
}
