package eval

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/nixflake"
)

// Evaluator is a Nix, and the limits within which it evaluates.
type Evaluator struct {
	Run Run
	// CacheDir keeps the results between commands. If it is empty, nothing is kept.
	CacheDir string
	// TempDir must be readable for Nix (default: that of the system).
	TempDir string
	// Jobs limits the evaluations that run at once (default 1).
	Jobs int
	// Consent returns an error unless the user lets Nix copy the private sources of a flake, each described by a phrase.
	// It may be called several times, and with the same sources. Nil accepts all, for a Nix that is confined.
	Consent func(flake string, sources []string) error
	// Progress gets a line about the present work, never from two goroutines at once. It may be nil.
	Progress func(string)
}

// Flake is one version of a flake.
type Flake struct {
	evaluator Evaluator
	// ref is absolute for a local flake, and locked for a remote one.
	ref     string
	isLocal bool
	version version
	// nixConfig has the names of the settings that the flake asks for.
	nixConfig []string
	// tokenScopes is only for the consent.
	tokenScopes []string
	cache       cache
}

// version has the output of `nix flake metadata`.
type version struct {
	// Path is the flake's source in the store.
	Path string
	// Locked has the attributes that the flake gets as self, such as rev.
	Locked map[string]any
	URL    string
	Locks  lockFile
}

func (v version) key() string { return hashOf(v.Path, v.Locked) }

// tree has the output of `nix flake prefetch`: the files of a flake, without its inputs.
type tree struct {
	StorePath, Hash string
	Original        struct{ Dir string }
}

// Open lets Nix read a flake, and checks its lock file. It changes no file of the flake.
func (e Evaluator) Open(ctx context.Context, ref string) (*Flake, error) {
	f := &Flake{evaluator: e, ref: ref}
	local, isLocal := nixflake.ParseLocalRef(ref)
	if isLocal {
		resolved, err := resolve(local)
		if err != nil {
			return nil, err
		}
		local = resolved
		f.ref = local.String()
		f.isLocal = true
	}
	if isLocal && copiesAllFiles(local) {
		if err := f.askConsent("all files in " + local.Path + ", which is read without Git"); err != nil {
			return nil, err
		}
	}

	e.showProgress("reading the flake")
	nixVersion, err := e.Run(ctx, Command{What: "the query for the version of Nix", Program: "nix", Args: []string{"--version"}})
	if err != nil {
		return nil, err
	}
	if e.Consent != nil {
		f.tokenScopes, err = e.tokenScopes(ctx)
		if err != nil {
			return nil, err
		}
	}

	var source tree
	if err := e.runJSON(ctx, nixCommand("reading the flake", "flake", "prefetch", "--json", "--refresh", f.ref), &source); err != nil {
		return nil, err
	}
	if err := f.checkInputs(ctx, source, openCache(e.CacheDir, nixVersion, source)); err != nil {
		return nil, err
	}

	f.version, err = f.readVersion(ctx)
	if err != nil {
		return nil, err
	}
	// The flake may have changed since the first question.
	if err := f.askConsent(f.version.Locks.privateInputs(f.tokenScopes)...); err != nil {
		return nil, err
	}

	if !isLocal {
		f.ref = f.version.URL
	}
	f.cache = openCache(e.CacheDir, nixVersion, f.version.key(), nixflake.Modules)
	return f, nil
}

// Ref returns the absolute reference of a local flake, or the locked one of a remote flake.
func (f *Flake) Ref() string { return f.ref }

func (e Evaluator) showProgress(text string) {
	if e.Progress != nil {
		e.Progress(text)
	}
}

func (e Evaluator) runJSON(ctx context.Context, c Command, result any) error {
	out, err := e.Run(ctx, c)
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(out), result); err != nil {
		return fmt.Errorf("%s has returned a value of the wrong type: %w", c.What, err)
	}
	return nil
}

func (f *Flake) askConsent(sources ...string) error {
	if f.evaluator.Consent == nil || len(sources) == 0 {
		return nil
	}

	// The consent outlasts a change of the branch or the revision.
	place, _, _ := strings.Cut(f.ref, "?")
	return f.evaluator.Consent(place, sources)
}

// readFiles is a Nix function that returns the flake.nix and the flake.lock of a tree as data. It fetches no input.
const readFiles = `{ dir, ... }@tree:
let file = name: "${builtins.fetchTree (removeAttrs tree [ "dir" ])}/${dir}/${name}"; in
if ! builtins.pathExists (file "flake.nix") then { } else {
  hasFlake = true;
  nixConfig = builtins.attrNames (import (file "flake.nix")).nixConfig or { };
  lock = if builtins.pathExists (file "flake.lock") then builtins.fromJSON (builtins.readFile (file "flake.lock")) else { };
}`

// checkLock is a Nix function that fails for a tree whose lock file lacks an input. The commands of Nix fetch such
// an input before they refuse it, and a pure getFlake does not.
const checkLock = `tree: builtins.seq (builtins.getFlake (builtins.flakeRefToString tree)) true`

// checkInputs asks for consent to the inputs in the lock file of a tree, and refuses a flake that has others.
func (f *Flake) checkInputs(ctx context.Context, source tree, answers cache) error {
	attributes := map[string]string{"type": "path", "path": source.StorePath, "narHash": source.Hash, "dir": path.Clean(source.Original.Dir)}
	apply := func(function string, result any) error {
		if answers.get(function, result) {
			return nil
		}
		expression := "(" + function + ") " + nixflake.Value(attributes)
		if err := f.evaluator.runJSON(ctx, nixCommand("reading the flake", "eval", "--json", "--expr", expression), result); err != nil {
			return err
		}
		answers.put(function, result)
		return nil
	}

	var files struct {
		HasFlake  bool
		NixConfig []string
		Lock      lockFile
	}
	if err := apply(readFiles, &files); err != nil {
		return err
	}
	if !files.HasFlake {
		return &Error{
			What: "Nix finds no flake.nix in " + f.ref + "; in a Git repository, it reads only tracked files",
			Next: "run 'git add flake.nix', or name the directory of the flake",
		}
	}
	f.nixConfig = files.NixConfig
	if err := f.askConsent(files.Lock.privateInputs(f.tokenScopes)...); err != nil {
		return err
	}

	// Other errors may come from this copy of the flake, whose self has no revision. A real fault shows again later.
	var isLocked bool
	if err := apply(checkLock, &isLocked); needsNewLock(err) {
		return f.lockError()
	}
	return ctx.Err()
}

// needsNewLock reports whether Nix has failed because it may not change the lock file.
func needsNewLock(err error) bool {
	phrases := []string{"cannot update unlocked flake input", "requires lock file changes", "registry lookups are not allowed"}
	return err != nil && slices.ContainsFunc(phrases, func(phrase string) bool { return strings.Contains(err.Error(), phrase) })
}

func (f *Flake) lockError() error {
	next := "run 'nix flake lock' in a copy of the flake, and publish the flake.lock"
	if f.isLocal {
		next = fmt.Sprintf("run 'nix flake lock %q'", f.ref)
	}
	return &Error{What: "the flake.lock of " + f.ref + " is missing or outdated, and Blixard does not write it", Next: next}
}

func (f *Flake) readVersion(ctx context.Context) (v version, _ error) {
	err := f.evaluator.runJSON(ctx, nixCommand("reading the flake", "flake", "metadata", "--json", "--no-update-lock-file", f.ref), &v)
	if needsNewLock(err) {
		return v, f.lockError()
	}
	return v, err
}

// checkUnchanged returns an error if a local flake is no longer the version that was opened.
func (f *Flake) checkUnchanged(ctx context.Context) error {
	if !f.isLocal {
		return nil
	}

	present, err := f.readVersion(ctx)
	if err != nil {
		return err
	}
	if present.key() != f.version.key() {
		return &Error{What: "the flake " + f.ref + " has changed during the command", Next: "repeat the command"}
	}
	return nil
}
