package eval

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/blixard/blixard/nixflake"
)

// Evaluator is a Nix, and the limits within which it evaluates.
type Evaluator struct {
	Run   Run
	Flags Flags
	// CacheDir keeps the results between commands. If it is empty, nothing is kept.
	CacheDir string
	// TempDir must be readable for Nix (default: that of the system).
	TempDir string
	// Jobs limits the evaluations that run at once (default 1).
	Jobs int
	// Consent returns an error unless the user lets Nix copy the private sources of a flake, each described by a phrase.
	// It may be called several times, and with the same sources. Nil accepts all, for a Nix that is confined.
	Consent func(flake string, sources []string) error
	// RefuseFile gets each path of a local source before Nix copies it, and returns an error for a secret. It may be nil.
	RefuseFile func(path string) error
	// Progress gets a line about the present work, never from two goroutines at once. It may be nil.
	Progress func(string)
}

// Flake is one version of a flake.
type Flake struct {
	evaluator Evaluator
	nix       nix
	// ref is absolute for a local flake, and locked for a remote one. url is the same in the form for Nix.
	ref, url  string
	isLocal   bool
	overrides []override
	version   version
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
	// Locks is the lock file after the overrides, with the hash of each.
	Locks json.RawMessage
}

func (v version) key() string { return hashOf(v.Path, v.Locked, v.Locks) }

// Open lets Nix read a flake, and checks its lock file. It changes no file of the flake.
func (e Evaluator) Open(ctx context.Context, ref string) (_ *Flake, err error) {
	f := &Flake{evaluator: e, ref: ref, url: ref}
	if local, isLocal := nixflake.ParseLocalRef(ref); isLocal {
		if err := f.locate(local); err != nil {
			return nil, err
		}
	}

	e.showProgress("reading the flake")
	f.nix, err = findNix(ctx, e.Run, e.Flags)
	if err != nil {
		return nil, err
	}
	if e.Consent != nil {
		f.tokenScopes, err = f.nix.tokenScopes(ctx)
		if err != nil {
			return nil, err
		}
	}

	files, err := f.readOwnFiles(ctx)
	if err != nil {
		return nil, err
	}
	f.nixConfig = files.NixConfig
	if err := f.fetchOverrides(ctx, files.Lock); err != nil {
		return nil, err
	}

	f.version, err = f.readVersion(ctx)
	if err != nil {
		return nil, err
	}
	var lock lockFile
	if err := json.Unmarshal(f.version.Locks, &lock); err != nil {
		return nil, fmt.Errorf("%s has returned a lock of the wrong type: %w", f.nix.name, err)
	}
	if err := f.checkOverridesApply(lock); err != nil {
		return nil, err
	}
	// The flake may have changed since the first question.
	if err := f.askConsent(lock.privateInputs(f.tokenScopes)...); err != nil {
		return nil, err
	}

	if !f.isLocal {
		f.ref = f.version.URL
		f.url = f.version.URL
	}
	f.cache = openCache(e.CacheDir, f.nix.key(), f.version.key(), f.sources(), nixflake.Modules)
	return f, nil
}

// locate finds a local flake, and asks for consent if Nix would copy its untracked files.
func (f *Flake) locate(ref nixflake.LocalRef) error {
	ref, err := resolve(ref)
	if err != nil {
		return err
	}
	explicit := withScheme(ref)
	f.ref = ref.String()
	f.url = explicit.String()
	f.isLocal = true

	if explicit.Scheme == "path" {
		return f.askConsent("all files in " + ref.Path + ", which is read without Git")
	}
	return nil
}

// readOwnFiles fetches the flake without its inputs, and checks those.
func (f *Flake) readOwnFiles(ctx context.Context) (flakeFiles, error) {
	source, err := f.fetch(ctx, "reading the flake", f.url)
	if err != nil {
		return flakeFiles{}, err
	}
	files, err := f.checkInputs(ctx, f.ref, source)
	if err == nil && !files.HasFlake {
		return files, &Error{
			What: "Nix finds no flake.nix in " + f.ref + "; in a Git repository, it reads only tracked files",
			Next: "run 'git add flake.nix', or name the directory of the flake",
		}
	}
	return files, err
}

// sources returns the store paths of the flake and of its overrides. The lock file fixes all other inputs.
func (f *Flake) sources() []string {
	paths := []string{f.version.Path}
	for _, o := range f.overrides {
		paths = append(paths, o.storePath)
	}
	return paths
}

// Ref returns the absolute reference of a local flake, or the locked one of a remote flake.
func (f *Flake) Ref() string { return f.ref }

func (e Evaluator) showProgress(text string) {
	if e.Progress != nil {
		e.Progress(text)
	}
}

func (f *Flake) askConsent(sources ...string) error {
	if f.evaluator.Consent == nil || len(sources) == 0 {
		return nil
	}

	// The consent outlasts a change of the branch or the revision.
	place, _, _ := strings.Cut(f.ref, "?")
	return f.evaluator.Consent(place, sources)
}

// flakeCommand returns a command that reads the flake with its inputs, and writes no lock file.
func (f *Flake) flakeCommand(what string, args ...string) Command {
	args = append(args, "--no-update-lock-file")
	for _, o := range f.overrides {
		args = append(args, "--override-input", o.input, o.url) // this implies --no-write-lock-file
	}
	return f.nix.command(what, args...)
}

func (f *Flake) readVersion(ctx context.Context) (v version, _ error) {
	c := f.flakeCommand("reading the flake", "flake", "metadata", "--json", f.url)
	err := f.nix.runJSON(ctx, c, &v, "path", "url", "locked", "locks", "locks.root", "locks.nodes")
	if needsNewLock(err) {
		return v, lockError(f.ref)
	}
	return v, err
}

// checkUnchanged returns an error if a local flake or an override is no longer the version that was opened.
func (f *Flake) checkUnchanged(ctx context.Context) error {
	if !f.isLocal && len(f.overrides) == 0 {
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
