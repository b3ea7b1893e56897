package nixflake

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// ErrLock is returned for a flake.lock that is invalid or does not match the pins.
var ErrLock = errors.New("the flake.lock can't be used")

// lockFile holds the parts of a flake.lock that CheckLock needs.
type lockFile struct {
	Version int
	Root    string
	Nodes   map[string]lockNode
}

type lockNode struct {
	// Inputs maps each input to the name of a node, or to the path of the input that it follows.
	Inputs   map[string]any
	Original map[string]any
	Locked   map[string]any
}

// CheckLock returns an error unless a lock has exactly the inputs of a rendered flake, with the
// sources in p. Nix would silently replace mismatched entries, so the lock would pin nothing.
func CheckLock(lock []byte, p Pins) error {
	var l lockFile
	if err := json.Unmarshal(lock, &l); err != nil {
		return fmt.Errorf("%w: decode it: %w", ErrLock, err)
	}
	if l.Version < 5 || l.Version > 7 {
		return fmt.Errorf("%w: its version is not 5, 6 or 7", ErrLock)
	}
	root := l.Nodes[l.Root]
	want := map[string]string{
		"nixpkgs":         cmp.Or(p.Nixpkgs, DefaultNixpkgs),
		"flake-parts":     cmp.Or(p.FlakeParts, DefaultFlakeParts),
		"microvm":         cmp.Or(p.Microvm, DefaultMicrovm),
		"blixard-modules": cmp.Or(p.Modules, "path:./"+ModulesDir),
	}
	for _, name := range slices.Sorted(maps.Keys(root.Inputs)) {
		if want[name] == "" {
			return fmt.Errorf("%w: it has the input %s, which the flakes of NixOS VMs don't have", ErrLock, name)
		}
	}
	expected := map[string]bool{l.Root: true}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		key, ok := root.Inputs[name].(string)
		switch {
		case root.Inputs[name] == nil && name == "blixard-modules" && p.Modules == "":
			continue // bundled with each flake, so they need no lock
		case !ok || l.Nodes[key].Locked == nil:
			return fmt.Errorf("%w: it has no input %s", ErrLock, name)
		}
		if from := flakeReference(l.Nodes[key].Original); from != "" && from != want[name] && !strings.Contains(want[name], "?") {
			return fmt.Errorf("%w: it has %s from %s, and the cluster's pins have it from %s", ErrLock, name, from, want[name])
		}
		expected[key] = true
		if name == "blixard-modules" {
			l.markReachable(key, expected)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(l.Nodes)) {
		if !expected[key] {
			return fmt.Errorf("%w: it also locks %s, an input of an input; in the flake of a NixOS VM, these inputs follow nixpkgs", ErrLock, key)
		}
	}
	return nil
}

// markReachable adds all transitive inputs of a node to a set.
func (l *lockFile) markReachable(key string, to map[string]bool) {
	for _, input := range l.Nodes[key].Inputs {
		if name, ok := input.(string); ok && !to[name] {
			to[name] = true
			l.markReachable(name, to)
		}
	}
}

// flakeReference formats the "original" entry of a lock node as a flake reference, or returns "" if
// the reference has several spellings.
func flakeReference(o map[string]any) string {
	s := func(key string) string { text, _ := o[key].(string); return text }
	for _, key := range []string{"dir", "host", "narHash"} {
		if s(key) != "" {
			return ""
		}
	}
	rev := cmp.Or(s("ref"), s("rev"))
	switch s("type") {
	case "github", "gitlab", "sourcehut":
		if rev != "" {
			rev = "/" + rev
		}
		return s("type") + ":" + s("owner") + "/" + s("repo") + rev
	case "path":
		return "path:" + s("path")
	case "git":
		if rev == "" {
			return "git+" + s("url")
		}
	case "indirect":
		return "flake:" + s("id")
	}
	return ""
}
