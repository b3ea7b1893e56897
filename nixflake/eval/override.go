package eval

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/proto/advice"
)

// override is an element of Flags.Overrides that Nix has fetched.
type override struct {
	// input is a path of inputs, and url is absolute.
	input, url string
	storePath  string
}

// fetchOverrides gives each override the checks of an input and of a flake: the consent to the override itself comes before
// its copy, and the consent to its own inputs before theirs. lock is the lock file of the flake.
func (f *Flake) fetchOverrides(ctx context.Context, lock lockFile) error {
	for _, input := range slices.Sorted(maps.Keys(f.nix.flags.Overrides)) {
		name, _, _ := strings.Cut(input, "/")
		if lock.Nodes[lock.Root].Inputs[name] == nil {
			return noSuchInput(input, lock)
		}

		url, err := overrideURL(input, f.nix.flags.Overrides[input])
		if err != nil {
			return err
		}
		what := "reading --override-input " + input
		var at location
		c := f.nix.command(what, "eval", "--json", "--expr", "builtins.parseFlakeRef "+nixflake.Value(url))
		if err := f.nix.runJSON(ctx, c, &at, "type"); err != nil {
			return err
		}
		if err := f.askConsent(privateInputs(f.tokenScopes, at)...); err != nil {
			return err
		}

		source, err := f.fetch(ctx, what, url)
		if err != nil {
			return err
		}
		if replaced, _ := lock.find(input); replaced.Flake == nil || *replaced.Flake {
			if _, err := f.checkInputs(ctx, url, source); err != nil {
				return err
			}
		}
		f.overrides = append(f.overrides, override{input: input, url: url, storePath: source.StorePath})
	}
	return nil
}

// overrideURL returns the reference of an override with a scheme. As in Nix, a relative path begins at the working directory.
func overrideURL(input, ref string) (string, error) {
	local, isLocal := nixflake.ParseLocalRef(ref)
	if !isLocal {
		return ref, nil
	}

	local, err := withRealPath(local)
	if err != nil {
		return "", &Error{What: fmt.Sprintf("--override-input %s: %v", input, err), Next: "check the path"}
	}
	return withScheme(local).String(), nil
}

// checkOverridesApply returns an error for an override that Nix has ignored with a warning. lock is the result of the overrides.
func (f *Flake) checkOverridesApply(lock lockFile) error {
	for _, o := range f.overrides {
		if _, isFound := lock.find(o.input); !isFound {
			return noSuchInput(o.input, lock)
		}
	}
	return nil
}

func noSuchInput(input string, lock lockFile) error {
	names := slices.Sorted(maps.Keys(lock.Nodes[lock.Root].Inputs))
	if len(names) == 0 {
		return &Error{What: "--override-input " + input + ": the flake has no inputs", Next: "remove the flag"}
	}

	// The flake has chosen these names.
	words := make([]string, len(names))
	for i, name := range names {
		words[i] = advice.Word(name)
	}
	return &Error{
		What: "--override-input " + input + ": the flake has no such input, or the input follows another one",
		Next: "use one of " + strings.Join(words, ", ") + "; 'nix flake metadata' also lists their inputs",
	}
}
