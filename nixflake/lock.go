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
	var file lockFile
	if err := json.Unmarshal(lock, &file); err != nil {
		return fmt.Errorf("%w: decode it: %w", ErrLock, err)
	}
	if file.Version < 5 || file.Version > 7 {
		return fmt.Errorf("%w: its version is not 5, 6 or 7", ErrLock)
	}

	inputs := file.Nodes[file.Root].Inputs
	sources := p.sources()
	for _, name := range slices.Sorted(maps.Keys(inputs)) {
		if sources[name] == "" {
			return fmt.Errorf("%w: it has the input %s, which the flakes of NixOS VMs don't have", ErrLock, name)
		}
	}

	expected := map[string]bool{file.Root: true} // the keys of the nodes that the lock may have
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		// Modules that are bundled with each flake need no lock.
		isBundled := name == modulesInput && p.Modules == ""
		if isBundled && inputs[name] == nil {
			continue
		}

		key, err := file.checkInput(name, sources[name])
		if err != nil {
			return err
		}
		expected[key] = true
		if name == modulesInput { // the only input whose own inputs don't follow nixpkgs
			file.markReachable(key, expected)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(file.Nodes)) {
		if !expected[key] {
			return fmt.Errorf("%w: it also locks %s, an input of an input; in the flake of a NixOS VM, these inputs follow nixpkgs",
				ErrLock, key)
		}
	}
	return nil
}

// modulesInput is the name of the input with Blixard's modules.
const modulesInput = "blixard-modules"

// sources returns the flake reference of each input, by its name.
func (p Pins) sources() map[string]string {
	return map[string]string{
		"nixpkgs":     cmp.Or(p.Nixpkgs, DefaultNixpkgs),
		"flake-parts": cmp.Or(p.FlakeParts, DefaultFlakeParts),
		"microvm":     cmp.Or(p.Microvm, DefaultMicrovm),
		modulesInput:  cmp.Or(p.Modules, "path:./"+ModulesDir),
	}
}

// checkInput checks that an input of the root is locked, and comes from source. It returns the key of its node.
func (l *lockFile) checkInput(name, source string) (key string, _ error) {
	key, isNode := l.Nodes[l.Root].Inputs[name].(string)
	if !isNode || l.Nodes[key].Locked == nil {
		return "", fmt.Errorf("%w: it has no input %s", ErrLock, name)
	}

	// References with several spellings can't be compared as text.
	original := flakeReference(l.Nodes[key].Original)
	isComparable := original != "" && !strings.Contains(source, "?")
	if isComparable && original != source {
		return "", fmt.Errorf("%w: it has %s from %s, and the cluster's pins have it from %s", ErrLock, name, original, source)
	}
	return key, nil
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
func flakeReference(original map[string]any) string {
	field := func(key string) string {
		text, _ := original[key].(string)
		return text
	}

	for _, key := range []string{"dir", "host", "narHash"} {
		if field(key) != "" {
			return ""
		}
	}

	rev := cmp.Or(field("ref"), field("rev"))
	switch field("type") {
	case "github", "gitlab", "sourcehut":
		if rev != "" {
			rev = "/" + rev
		}
		return field("type") + ":" + field("owner") + "/" + field("repo") + rev
	case "path":
		return "path:" + field("path")
	case "git":
		if rev == "" {
			return "git+" + field("url")
		}
	case "indirect":
		return "flake:" + field("id")
	}
	return ""
}
