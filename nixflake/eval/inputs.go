package eval

import (
	"context"
	_ "embed"
	"slices"
	"strings"

	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/proto/advice"
)

// lockFile has the parts of a flake.lock that show where its inputs are. Nodes includes the inputs of inputs.
type lockFile struct {
	Root  string
	Nodes map[string]lockNode
}

type lockNode struct {
	Locked, Original location
	// Inputs has the key of a node for each input, or a list if the input follows another one.
	Inputs map[string]any
	// Flake is false for an input that is only a source, and otherwise nil.
	Flake *bool
}

// find returns the node at a path of inputs such as microvm/nixpkgs, unless one of them is missing or follows another.
func (l lockFile) find(inputs string) (_ lockNode, isFound bool) {
	node := l.Nodes[l.Root]
	for name := range strings.SplitSeq(inputs, "/") {
		key, isNode := node.Inputs[name].(string)
		if !isNode {
			return lockNode{}, false
		}
		node = l.Nodes[key]
	}
	return node, true
}

// readFiles is the Nix function that returns flakeFiles.
//
//go:embed inputs.nix
var readFiles string

// flakeFiles has the flake.nix and the flake.lock of a tree.
type flakeFiles struct {
	HasFlake  bool
	NixConfig []string
	Lock      lockFile
	// Entries has an element for each input of the flake.nix.
	Entries []entryState
}

// entryState compares an input with its entry in the lock file. Only Nix can judge any other value, such as "unknown".
type entryState string

const (
	// entrySame means that Nix will fetch only sources that the lock file names.
	entrySame    entryState = "same"
	entryMissing entryState = "missing"
	// entryChanged means that the URLs differ, perhaps only because another Nix has written the lock file.
	entryChanged entryState = "changed"
)

// checkLock is a Nix function that fails for a tree whose lock file lacks an input. The commands of Nix fetch such
// an input before they refuse it, and a pure getFlake does not.
const checkLock = `tree: builtins.seq (builtins.getFlake (builtins.flakeRefToString tree)) true`

// checkInputs asks for consent to the inputs in the lock file of a tree, and refuses a flake that has others.
func (f *Flake) checkInputs(ctx context.Context, ref string, source tree) (files flakeFiles, _ error) {
	answers := openCache(f.evaluator.CacheDir, f.nix.key(), source)
	attributes := map[string]string{"type": "path", "path": source.StorePath, "narHash": source.Hash, "dir": source.Dir}
	apply := func(function string, result any, fields ...string) error {
		if answers.get(function, result) {
			return nil
		}
		expression := "(" + function + ") " + nixflake.Value(attributes)
		if err := f.nix.runJSON(ctx, f.nix.command("reading the flake", "eval", "--json", "--expr", expression), result, fields...); err != nil {
			return err
		}
		answers.put(function, result)
		return nil
	}

	if err := apply(readFiles, &files, "hasFlake"); err != nil {
		return files, err
	}
	if slices.Contains(files.Entries, entryMissing) {
		return files, lockError(ref)
	}
	if err := f.askConsent(files.Lock.privateInputs(f.tokenScopes)...); err != nil {
		return files, err
	}
	if err := f.refuseSecretsOfInputs(ctx, files.Lock); err != nil {
		return files, err
	}

	// checkLock also evaluates the outputs, and so may download an input that an override replaces.
	if !slices.ContainsFunc(files.Entries, func(state entryState) bool { return state != entrySame }) {
		return files, nil
	}

	// Other errors may come from this copy of the flake, whose self has no revision. A real fault shows again later.
	var isLocked bool
	err := apply(checkLock, &isLocked)
	if ctx.Err() != nil {
		return files, context.Cause(ctx)
	}
	if needsNewLock(err) || (err != nil && slices.Contains(files.Entries, entryChanged)) {
		return files, lockError(ref)
	}
	return files, nil
}

// needsNewLock reports whether Nix has failed because it may not change the lock file. No exit code shows that.
// Nix, Determinate Nix and Lix have the same phrases.
func needsNewLock(err error) bool {
	phrases := []string{"cannot update unlocked flake input", "requires lock file changes", "registry lookups are not allowed"}
	return err != nil && slices.ContainsFunc(phrases, func(phrase string) bool { return strings.Contains(err.Error(), phrase) })
}

func lockError(ref string) error {
	next := "run 'nix flake lock' in a copy of the flake, and publish the flake.lock"
	if _, isLocal := nixflake.ParseLocalRef(ref); isLocal {
		next = "run " + advice.Command{"nix", "flake", "lock", ref}.Quoted()
	}
	return &Error{What: "the flake.lock of " + ref + " is missing or outdated, and Blixard does not write it", Next: next}
}
